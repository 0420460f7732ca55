"""A node waits and applies commits when another process, such as a backup, locks its file.

SQLite waits for a lock only if the transaction begins with a write. After a SELECT, the first write
would fail immediately and the node would lose the transaction permanently.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import pytest

from pyrqlite import Connection
from tests.determinism.workload import DONE, connect_to_cluster, stored_transactions
from tests.support.node_contents import differing_tables, execute, wait_for_replication
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until

pytestmark = pytest.mark.cluster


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
    found: int = node.send("GET", "/debug/vars").json["db"]["executions"]
    return found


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
def test_commits_wait(
    uneven_cluster: RqlitedCluster, write: Callable[[Connection, int], None], exactly_once: bool
) -> None:
    execute(
        uneven_cluster,
        DONE,
        "CREATE TABLE t(id INTEGER PRIMARY KEY, n)",
        "INSERT INTO t VALUES (1, 0)",
    )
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
