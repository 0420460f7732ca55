"""Fault injection on a cluster and a single node. Set PYRQLITE_FAULT_KILLS=30 for a longer run."""

import os
import random
from pathlib import Path

import pytest

from pyrqlite.admin import verify
from tests.integration.driver.determinism.fault_injection import (
    CLOCKED_TABLES,
    INVARIANTS,
    FaultInjector,
)
from tests.support.fault_clients import Operation
from tests.support.node_contents import (
    contents,
    differing_tables,
    integrity_of,
    replay,
    rows,
    wait_for_replication,
)
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
    running_node,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning"),
]

KILLS = int(os.environ.get("PYRQLITE_FAULT_KILLS", "3"))  # in each phase
SEED = int(os.environ.get("PYRQLITE_FAULT_SEED", str(random.SystemRandom().randrange(10**6))))
OPTIMIZE = ("-auto-optimize-int", "1s", "-raft-snap", "40", "-raft-snap-int", "1s")
DONE = "SELECT client, number, attempt FROM done"
VACUUM = ("-auto-vacuum-int", "1s", "-raft-snap", "40", "-raft-snap-int", "1s")


def check_nodes(injector: FaultInjector, cluster: RqlitedCluster) -> set[Operation]:
    """Assert that all nodes have the same transactions, including every acknowledged one.

    No node may have a failed transaction. Return the stored transaction IDs.
    """
    tally = injector.writers.tally
    held = []
    for node in cluster.nodes:
        stored = {((client, number), attempt) for client, number, attempt in rows(node, DONE)}
        assert stored <= injector.last_attempts.items(), "an attempt that was retried is stored"
        held.append({operation for operation, _ in stored})
    for node, ids in zip(cluster.nodes, held, strict=True):
        applied = len(tally.ambiguous & ids)
        print(
            f"{node.url}: {len(ids)} transactions, {len(tally.acknowledged - ids)} acknowledged ones lost, "
            f"{len(tally.failed & ids)} refused ones applied, {applied} of {len(tally.ambiguous)} unknown ones"
        )
    for ids in held:
        assert tally.acknowledged <= ids
        assert not tally.failed & ids
        assert ids == held[0]
    for node in cluster.nodes:
        assert {query: rows(node, query)[0] for query in INVARIANTS} == INVARIANTS
        assert integrity_of(node) == "ok"
    return held[0]


def print_counts(injector: FaultInjector) -> None:
    injector.writers.tally.show_errors()
    print(injector.writers.tally.summary(f"seed {SEED}"))


@pytest.mark.cluster
def test_cluster(rqlited_binary: Path, tmp_path: Path) -> None:
    """Start with three nodes, and add a fourth during the run."""
    nodes = {1: OPTIMIZE, 2: VACUUM}
    with running_cluster(rqlited_binary, tmp_path, per_node=nodes) as cluster:
        injector = FaultInjector(cluster, SEED, writers=5)
        added = RqlitedNode(rqlited_binary, tmp_path / "added", cluster.nodes[0].options)
        added.join = tuple(node.raft_address for node in cluster.nodes)
        try:
            with injector.running_writers():
                injector.kill_nodes(KILLS)
                added.start()
                added.wait_ready()
                injector.kill_nodes(KILLS)
            everything = RqlitedCluster([*cluster.nodes, added])
            print_counts(injector)
            wait_for_replication(everything)
            before = check_nodes(injector, everything)
            replay(everything)
            assert check_nodes(injector, everything) == before
            assert injector.writers.tally.acknowledged
            assert injector.kills
            report = verify(everything.leader().url)
            # A lagging node may still have the table that verify created.
            wait_for_replication(everything)
            print({table.name: table.differing for table in report.tables})
            assert len(report.compared) == 4
            assert not report.schema
            assert {table.name for table in report.tables if table.differing} == CLOCKED_TABLES
            assert differing_tables(everything) == CLOCKED_TABLES
        finally:
            if added.running:
                added.kill()


def test_single_node(rqlited_binary: Path, tmp_path: Path) -> None:
    """A single node has the same data after it is killed and replays its log."""
    options = NodeOptions(raft_timeout="500ms", extra=OPTIMIZE + VACUUM[:2])
    with running_node(rqlited_binary, tmp_path, options) as node:
        single = RqlitedCluster([node])
        injector = FaultInjector(single, SEED, writers=3)
        with injector.running_writers():
            injector.kill_nodes(KILLS)
        print_counts(injector)
        wait_for_replication(single)
        check_nodes(injector, single)
        before = contents(node)
        replay(single)
        check_nodes(injector, single)
        after = contents(node)
        assert {name for name in before if before[name] != after[name]} <= CLOCKED_TABLES
        assert before.keys() == after.keys()
