"""`verify` finds the differences between real nodes, and its repair instructions fix them."""

import json
import shlex
import shutil
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import Report, verify
from tests.integration.admin.verify.nodes import (
    change_file,
    change_stopped_file,
    execute,
)
from tests.support.node_contents import rows, snapshot
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    User,
    running_cluster,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {}) SELECT "


def difference_counts(report: Report) -> dict[str, dict[str, dict[str, int]]]:
    """Return the number of differing rows, by table and node."""
    return {
        table.name: {node: dict(counts) for node, counts in table.nodes.items()}
        for table in report.tables
        if table.differing
    }


def rejoin(cluster: RqlitedCluster, node: RqlitedNode, capsys: pytest.CaptureFixture[str]) -> None:
    """Follow the repair instructions that `verify` prints for a diverged node."""
    capsys.readouterr()
    assert main(["verify", cluster.leader().url, "--watch", "0"]) == 1
    lines = capsys.readouterr().out.splitlines()
    start = lines.index(
        f"To give {node.raft_address} the leader's data, remove it from the cluster and rejoin it:"
    )
    *commands, last = lines[start + 1 : start + 5]
    for command in commands:
        program, *arguments = shlex.split(command)
        if program == "pyrqlite":
            assert main(arguments) == 0
            continue

        _, method, url, *data = arguments
        request = urllib.request.Request(url, "".join(data[1:]).encode(), method=method)
        with urllib.request.urlopen(request) as response:
            assert response.status == 200
    node.terminate()
    shutil.rmtree(node.directory / "data")
    node.join = (last.rpartition("-join ")[2],)
    node.restart()
    cluster.wait_ready()


def test_a_file_changed_by_hand(
    empty_cluster: RqlitedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[0]
    execute(
        leader,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b REAL, at TIMESTAMP DEFAULT CURRENT_TIMESTAMP)",
        "CREATE INDEX t_a ON t (a)",
        "CREATE TABLE pair (a, b, c BLOB, PRIMARY KEY (a, b)) WITHOUT ROWID",
        "CREATE TABLE loose (message TEXT, at TEXT)",
        "CREATE TABLE audit (id INTEGER PRIMARY KEY AUTOINCREMENT, t INTEGER)",
        "CREATE TRIGGER t_audit AFTER UPDATE ON t BEGIN INSERT INTO audit (t) VALUES (new.id); END",
        "CREATE VIEW v AS SELECT a FROM t",
        "CREATE VIRTUAL TABLE f USING fts5(x)",
    )
    execute(
        leader,
        f"INSERT INTO t (a, b, at) {NUMBERS.format(9000)} 'name' || i, i / 3.0, '2026-01-01' FROM n",
        f"INSERT INTO pair {NUMBERS.format(3000)} i % 7, 'k' || i, CAST(i AS BLOB) FROM n",
        f"INSERT INTO loose {NUMBERS.format(500)} 'm' || i, '2026-01-01' FROM n",
        "UPDATE t SET b = 0 WHERE id < 10",
        "INSERT INTO f SELECT a FROM t WHERE id < 50",
    )
    url = follower.url
    assert verify(url).equal

    change_file(
        follower,
        """
        UPDATE t SET a = 'other' WHERE id IN (5, 2000, 2001, 9000);
        DELETE FROM audit WHERE id > 9; UPDATE sqlite_sequence SET seq = 9;
        DELETE FROM t WHERE id IN (77, 78); INSERT INTO t VALUES (-1, 'x', 1, 2), (20000, 'y', 2, 3);
        UPDATE pair SET c = X'00' WHERE b = 'k7'; DELETE FROM loose WHERE message = 'm9';
        INSERT INTO loose VALUES ('m1', '2026-01-01'); DROP INDEX t_a;
        DROP VIEW v; CREATE VIEW v AS SELECT b FROM t;
        """,
    )
    node = follower.raft_address
    report = verify(url)
    assert difference_counts(report) == {
        "t": {node: {"changed": 4, "missing": 2, "extra": 2}},
        "pair": {node: {"changed": 1}},
        "loose": {node: {"missing": 1, "extra": 1}},
    }
    assert {tuple(row.name.values()) for row in report.schema} == {("index", "t_a"), ("view", "v")}
    assert report.complete

    assert main(["verify", url, "--json", "--table", "t", "--watch", "0"]) == 1
    [table] = json.loads(capsys.readouterr().out)["tables"]
    assert table["columns"] == {"a": 4}
    first = table["shown"][0]
    assert first["leader"][:2] == [5, "name5"]
    assert first["others"][node][:2] == [5, "other"]

    rejoin(empty_cluster, follower, capsys)
    assert main(["verify", url, "--watch", "0"]) == 0


@pytest.mark.before(10, 9, reason="newer nodes replay an entry with its original time")
def test_timestamp_defaults_diverge_after_a_restart(
    empty_cluster: RqlitedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """A node that replays its Raft log evaluates CURRENT_TIMESTAMP again, at a later time."""
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[0]
    snapshot(follower)
    execute(
        leader,
        "CREATE TABLE event (id INTEGER PRIMARY KEY, what TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP)",
        "CREATE TABLE log (what TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP)",
    )
    for _ in range(20):
        execute(leader, f"INSERT INTO event (what) {NUMBERS.format(100)} 'e' || i FROM n")
    execute(leader, "INSERT INTO log (what) SELECT what || id FROM event LIMIT 50")
    written = rows(leader, "SELECT max(at) FROM event")
    follower.kill()
    wait_until(
        lambda: rows(leader, "SELECT CURRENT_TIMESTAMP") > written, what="the clock has gone on"
    )
    follower.restart()
    follower.wait_ready()
    empty_cluster.wait_ready()

    report = verify(leader.url)
    counts = {table.name: table for table in report.tables}
    assert counts["event"].nodes[follower.raft_address] == {"changed": 2000}
    assert counts["event"].columns == {"at": 2000}
    assert counts["log"].nodes[follower.raft_address] == {"changed": 50}

    # Snapshot the leader, so that a rejoining node copies its data instead of replaying the log.
    snapshot(leader)
    for node in empty_cluster.followers():
        if node.raft_address in verify(leader.url).differing_nodes:
            rejoin(empty_cluster, node, capsys)
    assert verify(leader.url).equal


@pytest.mark.before(10, 3, reason="newer nodes restore such a file from their snapshot")
def test_file_changed_while_the_node_is_stopped(empty_cluster: RqlitedCluster) -> None:
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[0]
    execute(
        leader,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a)",
        "CREATE TABLE gone (id INTEGER PRIMARY KEY, a)",
        "CREATE TABLE wider (id INTEGER PRIMARY KEY, a)",
        f"INSERT INTO t {NUMBERS.format(100)} i, i FROM n",
        "INSERT INTO gone SELECT * FROM t",
        "INSERT INTO wider SELECT * FROM t",
    )
    wait_until(
        lambda: rows(follower, "SELECT max(id) FROM wider") == [(100,)], what="all is applied"
    )
    snapshot(follower)
    follower.terminate()
    change_stopped_file(
        follower,
        "UPDATE t SET a = -a WHERE id > 90; DROP TABLE gone; ALTER TABLE wider ADD COLUMN b;"
        "CREATE TABLE more (a)",
    )
    follower.restart()
    follower.wait_ready()
    empty_cluster.wait_ready()
    report = verify(leader.url)
    node = follower.raft_address
    assert {row.name["name"] for row in report.schema} == {"gone", "wider", "more"}
    assert difference_counts(report) == {"t": {node: {"changed": 10}}}
    problems = {table.name: table.problems for table in report.tables if table.problems}
    assert problems == {"gone": {node: "no such table: gone"}}
    change_file(
        follower,
        "UPDATE t SET a = abs(a); ALTER TABLE wider DROP COLUMN b; DROP TABLE more;"
        "CREATE TABLE gone (id INTEGER PRIMARY KEY, a); INSERT INTO gone SELECT * FROM t",
    )
    assert verify(leader.url).equal


@contextmanager
def writers(cluster: RqlitedCluster, count: int) -> Iterator[list[int]]:
    """Run clients that increment rows in a loop, and yield each client's write count."""
    done = [0] * count
    stop = threading.Event()

    def work(number: int) -> None:
        connection = pyrqlite.connect(cluster.leader().url, autocommit=True)
        while not stop.is_set():
            row = done[number] % 40 * count + number + 1
            connection.execute("UPDATE t SET n = n + 1 WHERE id = ?", (row,))
            done[number] += 1
        connection.close()

    threads = [threading.Thread(target=work, args=(number,)) for number in range(count)]
    for thread in threads:
        thread.start()
    try:
        yield done
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_verify_and_repair_during_writes(
    empty_cluster: RqlitedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """The node rejoins during concurrent writes and misses none of them."""
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[0]
    execute(
        leader,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER NOT NULL, at TEXT)",
        f"INSERT INTO t {NUMBERS.format(1000)} i, 0, 'then' FROM n",
    )
    with writers(empty_cluster, 2) as done:
        wait_until(lambda: min(done) > 20, what="the writers write")
        quiet = verify(leader.url)
        # Change both rows that the writers update and rows that they do not.
        change_file(follower, "UPDATE t SET at = 'now' WHERE id % 20 = 0")
        found = verify(leader.url, max_rows=1000)
        rejoin(empty_cluster, follower, capsys)
        again = sum(done)
        wait_until(lambda: sum(done) > again + 20, what="the writers go on")
    assert quiet.equal
    [table] = [table for table in found.tables if table.name == "t"]
    assert [row.name["id"] for row in table.shown] == list(range(20, 1001, 20))
    assert verify(leader.url).equal
    assert rows(follower, "SELECT sum(n), sum(at = 'now') FROM t") == [(sum(done), 0)]


def test_an_unresponsive_node(
    empty_cluster: RqlitedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[0]
    execute(leader, "CREATE TABLE t (a)", "INSERT INTO t VALUES (1)")
    follower.suspend()
    try:
        addresses = ",".join(empty_cluster.hosts)
        url = f"http://{addresses}?timeout=0.3&discovery=false"
        assert main(["verify", url, "--watch", "0"]) == 1
        assert "NOT COMPARED, cannot be reached" in capsys.readouterr().out
    finally:
        follower.resume()
    empty_cluster.wait_ready()
    assert main(["verify", leader.url, "--watch", "0"]) == 0


def test_a_node_that_is_down(empty_cluster: RqlitedCluster) -> None:
    leader, follower = empty_cluster.leader(), empty_cluster.followers()[1]
    execute(leader, "CREATE TABLE t (a)", "INSERT INTO t VALUES (1)")
    follower.kill()
    report = verify(leader.url)
    assert [node.id for node in report.nodes if node.problem] == [follower.raft_address]
    assert not report.differing_nodes
    assert not report.equal
    follower.restart()
    follower.wait_ready()
    assert verify(leader.url).equal


def test_a_read_replica_and_users(rqlited_binary: Any, tmp_path: Any) -> None:
    users = (User("boss", "secret", ("all",)), User("reader", "r", ("query",)))
    options = NodeOptions(users=users, raft_timeout="500ms")
    replica = {1: ("-raft-non-voter", "-join-as", "boss")}
    with running_cluster(rqlited_binary, tmp_path, 2, options, per_node=replica) as cluster:
        leader, node = cluster.leader(), cluster.nodes[1]
        execute(leader, "CREATE TABLE t (a)", "INSERT INTO t VALUES (1)")
        url = leader.url.replace("//", "//boss:secret@")
        assert verify(url).equal
        change_file(node, "UPDATE t SET a = 2")
        report = verify(url)
        assert report.differing_nodes == [node.raft_address]
        assert [member.voter for member in report.nodes if member.id == node.raft_address] == [
            False
        ]
        with pytest.raises(pyrqlite.OperationalError, match="the status permission"):
            verify(leader.url.replace("//", "//reader:r@"))


def test_a_single_node(rqlited_node: RqlitedNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["verify", rqlited_node.url]) == 0
    assert "only one node: nothing to compare" in capsys.readouterr().out
