"""At the default level, a process reads its own writes, whichever node claims to be leader."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite.connection import Connection
from tests.cluster.failover.partitions import CAN_TELL_NODES_APART, Network
from tests.support.clients import Connect
from tests.support.reverse_proxies import needs_haproxy, running_haproxy
from tests.support.rqlited import NodeOptions, RqlitedNode, running_cluster, wait_until
from tests.support.servers import ClusterFactory, NodeFactory

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
# Takes about a second on each node.
SLOW_INSERT = """
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 4000000)
    INSERT INTO star SELECT max(i) FROM n
"""


def stars(connection: Connection) -> Any:
    return connection.execute("SELECT count(*) FROM star").fetchone()[0]


def leads(node: RqlitedNode) -> bool:
    return bool(node.status("store.raft")["state"] == "Leader")


@pytest.mark.parametrize("is_balanced", [False, pytest.param(True, marks=needs_haproxy)])
def test_new_leader_that_has_not_applied_the_write(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    tmp_path: Path,
    is_balanced: bool,
) -> None:
    cluster = cluster_factory()
    followers = cluster.followers()
    with ExitStack() as stack:
        url = "http://" + ",".join(cluster.hosts)
        if is_balanced:
            url = stack.enter_context(running_haproxy(cluster.nodes, tmp_path))
        connection = connect_autocommit(url, discovery=not is_balanced)
        connection.execute("CREATE TABLE star (mass)")
        connection.execute(SLOW_INSERT)
        # After a restart, the followers must reapply the write. One of them becomes the leader.
        for node in cluster.nodes:
            node.kill()
        for node in followers:
            node.join = ()  # joining would fail while the old leader is down
            node.spawn()
        for node in followers:
            node.wait_answering()
        assert stars(connection) == 1


def test_leader_that_replays_its_log(
    rqlited_factory: NodeFactory, connect_autocommit: Connect
) -> None:
    node = rqlited_factory(None)
    connection = connect_autocommit(node.url)
    connection.execute("CREATE TABLE star (mass)")
    connection.execute(SLOW_INSERT)
    node.kill()
    node.spawn()
    node.wait_answering()

    def replays_insert() -> bool:
        return b"values" in node.send("POST", "/db/query", b'["SELECT count(*) FROM star"]').body

    wait_until(replays_insert, what="the table is back")
    assert stars(connection) == 1


@pytest.mark.skipif(not CAN_TELL_NODES_APART, reason="there is no /proc")
@pytest.mark.parametrize("is_balanced", [False, pytest.param(True, marks=needs_haproxy)])
def test_deposed_leader_behind_partition(
    rqlited_binary: Path, connect_autocommit: Connect, tmp_path: Path, is_balanced: bool
) -> None:
    """The old leader takes eight seconds to notice that it has lost its quorum."""
    flags = tuple(f"-raft-{name}-timeout=8s" for name in ("heartbeat", "election", "leader-lease"))
    options = NodeOptions(foreign_keys=True, raft_timeout="1s")
    with ExitStack() as stack:
        net = stack.enter_context(Network())
        cluster = stack.enter_context(
            running_cluster(
                rqlited_binary, tmp_path, 3, options, per_node={0: flags}, advertise=net.add
            )
        )
        old, *others = cluster.nodes
        url = old.url
        if is_balanced:
            url = stack.enter_context(running_haproxy(cluster.nodes, tmp_path))
        reader = connect_autocommit(url, discovery=not is_balanced)
        reader.execute("CREATE TABLE star (mass)")
        assert stars(reader) == 0
        net.isolate(old)
        [new] = wait_until(lambda: list(filter(leads, others)), what="a new leader")
        connect_autocommit(new.url).execute("INSERT INTO star VALUES (1)")
        assert leads(old)
        if is_balanced:
            assert [stars(reader) for _ in range(6)] == [1] * 6
        else:
            with pytest.raises(pyrqlite.OperationalError):
                stars(connect_autocommit(old.url, discovery=False, deadline=1))
            net.repair()
            assert stars(reader) == 1
