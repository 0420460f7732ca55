"""A node waits and applies commits when another process, such as a backup, locks its file.

SQLite waits for a lock only if the transaction begins with a write. After a SELECT, the first write
would fail immediately. The node would then lose the transaction or, from rqlite 10.4, exit.
"""

import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import apsw
import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._database.lock_waits import change_queue
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.determinism.workload import (
    DONE,
    connect_to_cluster,
    stored_transactions,
)
from tests.support.meter import count_requests
from tests.support.node_contents import differing_tables, execute, wait_for_replication
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until
from tests.support.servers import RunningServer

SCHEMA = (DONE, "CREATE TABLE t(id INTEGER PRIMARY KEY, n)", "INSERT INTO t VALUES (1, 0)")


@contextmanager
def lock_database_file(node: RqlitedNode) -> Iterator[None]:
    """Hold the write lock on the node's database file."""
    file = node.directory / "data" / "db.sqlite"
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        try:
            yield
        finally:
            connection.execute("ROLLBACK")


def executions(node: RqlitedNode) -> int:
    """Return the number of statements that the node has started to execute."""
    return node.send("GET", "/debug/vars").json["db"]["executions"]


def replay_on_locked_file(request: Request, path: Path) -> None:
    """Run a request on a locked file, and assert that SQLite waits for the lock, which then ends."""
    with closing(apsw.Connection(str(path))) as other, closing(apsw.Connection(str(path))) as node:
        other.execute("BEGIN IMMEDIATE")

        def release(_: int) -> bool:
            other.execute("ROLLBACK")
            return True

        node.set_busy_handler(release)
        if "transaction" in request.parameters:
            node.execute("BEGIN")
        for statement in json.loads(request.body or b""):
            sql, *values = [statement] if isinstance(statement, str) else statement
            with suppress(apsw.SQLError):  # a chain has optional statements; BusyError is raised
                node.execute(sql, values).fetchall()

        assert not other.in_transaction
        if node.in_transaction:
            node.execute("COMMIT")


def read_and_write(connection: Connection, number: int) -> None:
    with connection:
        (n,) = connection.execute("SELECT n FROM t WHERE id = 1").fetchone()
        connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
        connection.execute("INSERT INTO done VALUES (?)", (number,))


def run_script(connection: Connection, number: int) -> None:
    connection.executescript(
        f"DROP TABLE IF EXISTS missing; INSERT INTO done SELECT {number}; UPDATE t SET n = n + 1;"
    )


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("write", [read_and_write, run_script])
def test_request_waits_on_a_copy(
    server: RunningServer,
    tmp_path: Path,
    write: Callable[[Connection, int], None],
    exactly_once: bool,
) -> None:
    path = tmp_path / "copy.db"
    with closing(pyrqlite.connect(server.url, exactly_once=exactly_once)) as connection:
        connection.executescript(";".join(SCHEMA))
        write(connection, 0)
        connection.commit()
        connection.admin.backup(path)

        sent = count_requests(connection)
        write(connection, 1)
        connection.commit()
    [commit] = [request for request in sent.requests if b"INTO done" in (request.body or b"")]

    replay_on_locked_file(commit, path)

    with closing(apsw.Connection(str(path))) as node:
        assert node.execute("SELECT n, (SELECT count(*) FROM done) FROM t").get == (2, 2)


def test_lock_request_that_begins_with_a_query_waits(server: RunningServer, tmp_path: Path) -> None:
    path = tmp_path / "copy.db"
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        connection.admin.backup(path)

        sent = count_requests(connection)
        connection._run(change_queue(connection._session, (), "SELECT 1"))
        [request] = sent.requests
        connection.rollback()

    replay_on_locked_file(request, path)


@pytest.mark.cluster
@pytest.mark.before(10, 4, reason="a newer node exits if a slow test keeps the lock for too long")
@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("write", [read_and_write, run_script])
def test_commits_wait(
    uneven_cluster: RqlitedCluster, write: Callable[[Connection, int], None], exactly_once: bool
) -> None:
    execute(uneven_cluster, *SCHEMA)
    follower = uneven_cluster.followers()[0]
    with connect_to_cluster(uneven_cluster, exactly_once=exactly_once) as connection:
        write(connection, 0)
        wait_for_replication(uneven_cluster)
        before = executions(follower)
        with lock_database_file(follower):
            for number in range(1, 4):
                write(connection, number)
            wait_until(lambda: executions(follower) > before, what="the follower runs a commit")
    wait_for_replication(uneven_cluster)
    assert stored_transactions(uneven_cluster) == [{0, 1, 2, 3}] * 3
    assert differing_tables(uneven_cluster) == set()
