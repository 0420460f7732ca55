"""Later commits still reach every node after a write has failed on only some nodes.

The trigger reads `total_changes()`, which a restart resets. The write therefore behaves differently
on a restarted node, as it would on a node whose rows another program has made different.
"""

from collections.abc import Callable

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._plan.determinism import static_rewrites
from tests.integration.driver.determinism.workload import (
    DONE,
    connect_to_cluster,
    stored_transactions,
)
from tests.support.node_contents import execute, replay, rows, snapshot, wait_for_replication
from tests.support.rqlited import RqlitedCluster, RqlitedNode

pytestmark = pytest.mark.cluster

MANY = 1000  # the number of changes on each node before the restart
SCHEMA = (
    DONE,
    "CREATE TABLE t(id INTEGER PRIMARY KEY, n INTEGER)",
    "CREATE TABLE watched(id INTEGER PRIMARY KEY)",
    "CREATE TABLE ballast(a)",
    "INSERT INTO t VALUES (1, 0), (2, 0)",
    f"INSERT INTO ballast WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {MANY}) "
    "SELECT i FROM n",
)
WRITE = "INSERT INTO watched VALUES (1)"


@pytest.fixture(autouse=True)
def without_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the driver send writes that fire such a trigger."""
    monkeypatch.setattr(static_rewrites, "write_refusals", lambda *_: iter(()))


def diverge_follower(cluster: RqlitedCluster, refused: str) -> RqlitedNode:
    """Restart a follower, and add a trigger that rejects rows on nodes where `refused` is true."""
    execute(cluster, *SCHEMA)
    with connect_to_cluster(cluster) as connection:  # create the system tables first
        count(connection, 0)
    wait_for_replication(cluster)
    node = cluster.followers()[0]
    snapshot(node)
    replay(cluster, [node])
    execute(
        cluster,
        f"CREATE TRIGGER guard BEFORE INSERT ON watched WHEN {refused} "
        "BEGIN SELECT RAISE(ABORT, 'refused here'); END",
    )
    wait_for_replication(cluster)
    return node


def count(connection: Connection, number: int) -> None:
    """Run a transaction that depends on the previous transaction's write."""
    (n,) = connection.execute("SELECT n FROM t WHERE id = 1").fetchone()
    assert n == number
    connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
    connection.execute("INSERT INTO done VALUES (?)", (number,))
    connection.commit()


def write_in_transaction(connection: Connection) -> None:
    connection.execute("SELECT * FROM watched").fetchall()
    connection.execute(WRITE)
    connection.commit()


def write_alone(connection: Connection) -> None:
    connection.autocommit = True
    try:
        connection.execute(WRITE)
    finally:
        connection.autocommit = False


def run_counter(cluster: RqlitedCluster, write: Callable[[Connection], None] | None = None) -> None:
    """Call `write` on the first of two clients, then run ten transactions alternating between them."""
    with connect_to_cluster(cluster) as one, connect_to_cluster(cluster) as other:
        if write is not None:
            write(one)
        for number in range(1, 11):
            count((one, other)[number % 2], number)
    wait_for_replication(cluster)


def expect_all_counted(cluster: RqlitedCluster) -> None:
    assert stored_transactions(cluster) == [set(range(11))] * 3
    assert [rows(node, "SELECT n FROM t WHERE id = 1") for node in cluster.nodes] == [[(11,)]] * 3


@pytest.mark.parametrize("write", [write_in_transaction, write_alone])
def test_node_that_rejects_a_write_misses_only_that_row(
    uneven_cluster: RqlitedCluster, write: Callable[[Connection], None]
) -> None:
    node = diverge_follower(uneven_cluster, f"total_changes() < {MANY}")
    run_counter(uneven_cluster, write)
    expect_all_counted(uneven_cluster)
    assert [rows(member, "SELECT * FROM watched") for member in uneven_cluster.nodes] == [
        [] if member is node else [(1,)] for member in uneven_cluster.nodes
    ]


def test_node_that_applies_a_rejected_write_gains_only_that_row(
    uneven_cluster: RqlitedCluster,
) -> None:
    node = diverge_follower(uneven_cluster, f"total_changes() >= {MANY}")

    def refused(connection: Connection) -> None:
        with pytest.raises(pyrqlite.Error, match="refused here"):
            write_alone(connection)

    run_counter(uneven_cluster, refused)
    expect_all_counted(uneven_cluster)
    assert [rows(member, "SELECT * FROM watched") for member in uneven_cluster.nodes] == [
        [(1,)] if member is node else [] for member in uneven_cluster.nodes
    ]


def test_client_can_commit_after_refused_write(uneven_cluster: RqlitedCluster) -> None:
    """The next transaction reads the table of the rejected write, with no other write in between."""
    diverge_follower(uneven_cluster, f"total_changes() >= {MANY}")
    with connect_to_cluster(uneven_cluster) as connection:
        with pytest.raises(pyrqlite.Error, match="refused here"):
            write_alone(connection)
        assert connection.execute("SELECT * FROM watched").fetchall() == []
        connection.execute("INSERT INTO done VALUES (1)")
        connection.commit()
    wait_for_replication(uneven_cluster)
    assert stored_transactions(uneven_cluster) == [{0, 1}] * 3


def test_client_can_commit_after_check_fails_only_on_leader(uneven_cluster: RqlitedCluster) -> None:
    diverge_follower(uneven_cluster, "0")
    execute(
        uneven_cluster,
        f"CREATE TABLE checked(n CHECK (n < {MANY}))",
        "CREATE TRIGGER copy AFTER INSERT ON watched "
        "BEGIN INSERT INTO checked VALUES (total_changes()); END",
    )

    with connect_to_cluster(uneven_cluster) as connection:
        with pytest.raises(pyrqlite.IntegrityError, match="CHECK constraint failed"):
            write_alone(connection)

        assert connection.execute("SELECT * FROM watched").fetchall() == []
        connection.execute("INSERT INTO done VALUES (1)")
        connection.commit()

    wait_for_replication(uneven_cluster)
    assert stored_transactions(uneven_cluster) == [{0, 1}] * 3


def test_read_from_diverged_node_conflicts(uneven_cluster: RqlitedCluster) -> None:
    """A transaction reads a stale row from the node that rejected a write."""
    node = diverge_follower(uneven_cluster, "0")
    execute(
        uneven_cluster,
        f"CREATE TRIGGER late BEFORE UPDATE ON t WHEN old.id = 2 AND total_changes() < {MANY} "
        "BEGIN SELECT RAISE(ABORT, 'refused here'); END",
    )
    with connect_to_cluster(uneven_cluster, autocommit=True) as connection:
        connection.execute("UPDATE t SET n = 7 WHERE id = 2")
        connection.execute("UPDATE t SET n = 0 WHERE id = 1")  # the node's clock catches up
    wait_for_replication(uneven_cluster)
    with connect_to_cluster(
        uneven_cluster, host=node.http_address, level="none", discovery=False
    ) as connection:
        (n,) = connection.execute("SELECT n FROM t WHERE id = 2").fetchone()
        assert n == 0
        connection.execute("INSERT INTO t VALUES (3, ?)", (n,))
        with pytest.raises(pyrqlite.SerializationError):
            connection.commit()
