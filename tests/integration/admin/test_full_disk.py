"""A real node has enough disk space to store a Raft entry, but not to apply it.

A file size limit simulates the full disk.
"""

import re
import shutil
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OutcomeUnknownError
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis.lost_writes import find_lost_writes
from pyrqlite.admin._diagnosis.survey import take_survey
from tests.support.clients import write_by_queue
from tests.support.pages import DOCS, Step, blocks_with, reader
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
    wait_until,
)
from tests.support.write_groups import run_as_group

resource = pytest.importorskip("resource")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit"),
]
skips_writes = pytest.mark.before(10, 4, reason="a newer node exits instead of skipping the write")

DATA = """
    CREATE TABLE account (id INTEGER PRIMARY KEY, cents INTEGER CHECK (cents >= 0), photo BLOB);
    INSERT INTO account WITH k(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM k LIMIT 100)
        SELECT i, 0, zeroblob(10000) FROM k ORDER BY 1;
"""
DEPOSIT = "UPDATE account SET cents = cents + 2"
Damage = Callable[[RqlitedCluster, RqlitedNode], list[RqlitedNode]]


def connect(cluster: RqlitedCluster, **options: Any) -> closing[Connection]:
    return closing(pyrqlite.connect(cluster.leader().url, autocommit=True, **options))


def catch_up(cluster: RqlitedCluster) -> None:
    goal = cluster.leader().status("store.fsm_index")
    wait_until(
        lambda: all(node.status("store.fsm_index") >= goal for node in cluster.nodes),
        what="all nodes have processed the log",
    )


def totals(cluster: RqlitedCluster) -> list[int]:
    catch_up(cluster)
    target = "/db/query?level=none&q=SELECT+sum(cents)+FROM+account"
    return [node.send("GET", target).json["results"][0]["values"][0][0] for node in cluster.nodes]


@contextmanager
def full_disk(cluster: RqlitedCluster, node: RqlitedNode, room: int = 200_000) -> Iterator[None]:
    catch_up(cluster)
    size = (node.directory / "data" / "db.sqlite-wal").stat().st_size
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (size + room, -1))
    yield
    catch_up(cluster)
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (-1, -1))


@pytest.fixture(params=[False, True], ids=["plain", "fk"])
def cluster(
    request: pytest.FixtureRequest, rqlited_binary: Path, tmp_path: Path
) -> Iterator[RqlitedCluster]:
    options = NodeOptions(foreign_keys=request.param, raft_timeout="500ms")
    with running_cluster(rqlited_binary, tmp_path, 3, options) as started:
        with connect(started) as connection:
            connection.executescript(DATA)
        yield started


def commit_deposit(connection: Connection) -> None:
    with connection.transaction():
        connection.execute(DEPOSIT)


@pytest.mark.since(10, 4, reason="an older node skips the write")
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_node_exits_and_loses_nothing(cluster: RqlitedCluster, role: str) -> None:
    node = cluster.leader() if role == "leader" else cluster.followers()[0]
    url = "http://" + ",".join(each.http_address for each in cluster.nodes)
    catch_up(cluster)
    size = (node.directory / "data" / "db.sqlite-wal").stat().st_size

    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("DELETE FROM account WHERE id = 0")
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (size + 200_000, -1))
        connection.execute(DEPOSIT)
    wait_until(lambda: not node.running, what="the node exits")

    [message] = re.findall(r"`(fatal error[^`]*)`,", (DOCS / "recover.md").read_text())[:1]
    assert message in node.log
    [down] = [error for error in check(url, wait=2).errors if error.kind == "down"]
    assert "Recover nodes that do not start" in down.remedy

    (node.directory / "data" / "raft" / "quarantine.json").unlink(missing_ok=True)
    node.restart()
    cluster.wait_ready()
    assert totals(cluster) == [200] * 3


@skips_writes
@pytest.mark.parametrize("exactly_once", [True, False])
def test_writes_raise_outcome_unknown_error(cluster: RqlitedCluster, exactly_once: bool) -> None:
    leader = cluster.leader()
    with ExitStack() as stack:
        one, two = (
            stack.enter_context(connect(cluster, exactly_once=exactly_once)) for _ in range(2)
        )
        one.execute(f"{DEPOSIT} WHERE id = 1")
        write, commit = partial(one.execute, DEPOSIT), partial(commit_deposit, two)
        for room in (0, 200_000):  # with no free space, even the driver's first statement fails
            for calls in ((write,), (commit,), (commit, write)):
                with full_disk(cluster, leader, room):
                    errors = run_as_group(calls)
                assert {type(error) for error in errors} == {OutcomeUnknownError}
                assert all("Free disk space" in str(error) for error in errors)
                one.execute(DEPOSIT)  # no node may refuse its idempotency key
    applied, lost = 2 + 6 * 200, 8 * 200
    assert totals(cluster) == [applied + lost * (node is not leader) for node in cluster.nodes]


def miss_a_write(cluster: RqlitedCluster, node: RqlitedNode) -> list[RqlitedNode]:
    """Damage `node`, and return the nodes that have lost writes."""
    with connect(cluster) as connection, full_disk(cluster, node), suppress(OutcomeUnknownError):
        connection.execute(DEPOSIT)
    return [node]


def miss_a_locked_commit(cluster: RqlitedCluster, node: RqlitedNode) -> list[RqlitedNode]:
    """The node keeps the database lock, so it skips the later write too."""
    with connect(cluster) as connection:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("UPDATE account SET cents = cents + 1")
        with full_disk(cluster, node, room=0):
            connection.commit()
        connection.execute("UPDATE account SET cents = cents + 1")
    return [node]


def add_an_index(cluster: RqlitedCluster, node: RqlitedNode) -> list[RqlitedNode]:
    """The nodes whose definitions differ from the leader's skip the write."""
    catch_up(cluster)
    with closing(sqlite3.connect(node.directory / "data" / "db.sqlite")) as file:
        file.execute("CREATE INDEX by_cents ON account (cents)")
    with connect(cluster) as connection:
        connection.execute(DEPOSIT)
    return cluster.followers() if node is cluster.leader() else [node]


@pytest.mark.parametrize(
    ("damage", "role"),
    [
        pytest.param(miss_a_write, "leader", marks=skips_writes),
        pytest.param(miss_a_write, "follower", marks=skips_writes),
        pytest.param(miss_a_locked_commit, "follower", marks=skips_writes),
        (add_an_index, "leader"),
        (add_an_index, "follower"),
    ],
)
def test_the_recovery_guide(
    cluster: RqlitedCluster, damage: Damage, role: str, tmp_path: Path
) -> None:
    damaged = damage(cluster, cluster.leader() if role == "leader" else cluster.followers()[0])
    assert totals(cluster) == [0 if node in damaged else 200 for node in cluster.nodes]
    run_check = blocks_with("recover.md", "pyrqlite check")[0]
    back_up = blocks_with("recover.md", "node-3.db")[0]
    verify = blocks_with("recover.md", "pyrqlite verify")[0]

    def run(commands: str, *, fails: bool = False) -> str:
        for number, node in enumerate(cluster.nodes, 1):
            commands = commands.replace(f"http://10.0.0.{number}:4001", node.url)
        operator.follow(Step("", "sh", f"! {commands}" if fails else commands))
        return str(operator.printed)

    def follow(advice: str, command: str) -> None:
        assert advice.index("back up every node") < advice.index(command)
        run(next(line for line in advice.splitlines() if line.startswith(f"    {command}")))

    with reader(tmp_path) as operator:
        report = " ".join(run(run_check, fails=True).split())
        named = report.partition("than others: ")[2].partition(". ")[0]
        assert {node for node in cluster.nodes if node.raft_address in named} == set(damaged)

        run(back_up)
        if cluster.leader() in damaged:
            advice = run(verify, fails=True)
            assert "data directory" not in advice
            follow(advice, "pyrqlite step-down")

        while damaged:
            advice = run(verify, fails=True)
            assert advice.count("data directory") == len(damaged)
            first = min(damaged, key=lambda node: advice.index(f"on {node.raft_address}: stop"))
            for command in ("pyrqlite remove", "curl", "pyrqlite snapshot"):
                follow(advice, command)

            first.kill()
            shutil.rmtree(first.directory / "data")
            first.join = (advice.split()[-1],)
            first.restart()
            cluster.wait_ready()
            damaged.remove(first)

        run(run_check)
        run(verify)

    with connect(cluster) as connection:
        connection.execute(DEPOSIT)
    assert totals(cluster) == [400] * 3


@skips_writes
@pytest.mark.parametrize("role", ["follower", "leader", "all"])
def test_check_fails_while_a_disk_is_full(cluster: RqlitedCluster, role: str) -> None:
    leader = cluster.leader()
    full = {"follower": cluster.followers()[:1], "leader": [leader], "all": cluster.nodes}[role]

    with connect(cluster) as connection, ExitStack() as stack:
        for node in full:
            stack.enter_context(full_disk(cluster, node, room=0))

        survey = take_survey(connection, wait=2)
        with suppress(OutcomeUnknownError):
            connection.execute(DEPOSIT)
        [finding] = find_lost_writes(survey)

    assert (finding.kind, finding.is_error) == ("uncounted", True)
    assert {node for node in cluster.nodes if node.raft_address in finding.problem} == set(full)


@skips_writes
def test_check_reports_a_non_voter_only_after_a_lost_write(
    rqlited_binary: Path, tmp_path: Path
) -> None:
    with (
        running_cluster(rqlited_binary, tmp_path, 2, per_node={1: ("-raft-non-voter",)}) as cluster,
        connect(cluster) as connection,
    ):
        leader, non_voter = cluster.nodes
        connection.executescript("CREATE TABLE tag (name UNIQUE)")
        for _ in range(2):  # the second one fails
            write_by_queue(connection, "INSERT INTO tag VALUES ('new')")
        connection.admin.backup(tmp_path / "dump.sql", fmt="sql")
        connection.execute("DROP TABLE tag")
        connection.admin.load(tmp_path / "dump.sql")
        connection.executescript(DATA)
        # A killed check leaves such a row.
        connection.execute(
            "INSERT INTO _pyrqlite_versions VALUES ('_pyrqlite_check 1700000000 a', 1)"
        )
        assert not {"lost", "uncounted"} & {finding.kind for finding in check(leader.url).findings}
        copies = "SELECT name FROM _pyrqlite_versions WHERE name GLOB '_pyrqlite_check*'"
        assert connection.execute(copies).fetchall() == []

        with full_disk(cluster, non_voter, room=0):
            connection.execute(DEPOSIT)
            assert "uncounted" in {finding.kind for finding in check(leader.url, wait=1).errors}
        connection.execute("DROP TABLE tag")
        [error] = check(leader.url).errors
        assert f"than others: {non_voter.raft_address}." in error.problem
