"""Clocks and random functions, which each node evaluates separately and again on log replay."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.integration.driver.determinism.workload import DONE, Body, connect_to_cluster, run
from tests.support.node_contents import differing_tables, execute, wait_for_replication
from tests.support.rqlited import RqlitedCluster

pytestmark = pytest.mark.cluster

CLOCKED = """CREATE TABLE clocked(
    id INTEGER PRIMARY KEY,
    v INTEGER,
    at TIMESTAMP DEFAULT CURRENT_TIMESTAMP,
    exact TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
    random TEXT DEFAULT (hex(randomblob(16))))"""


@pytest.fixture
def clock_cluster(uneven_cluster: RqlitedCluster) -> RqlitedCluster:
    """A table whose defaults read clocks and random sources."""
    execute(uneven_cluster, DONE, CLOCKED)
    return uneven_cluster


class TestOwnWrites:
    """Time functions in the driver's own writes."""

    def test_frozen_clocks_match_on_all_nodes(self, clock_cluster: RqlitedCluster) -> None:
        def body(connection: Connection) -> None:
            connection.execute("INSERT INTO clocked(v) VALUES (1), (2)")
            connection.execute("INSERT INTO clocked DEFAULT VALUES")
            connection.execute("UPDATE clocked SET at = CURRENT_TIMESTAMP WHERE v = 1")
            connection.execute("UPDATE clocked SET exact = julianday('now') WHERE v = 2")
            connection.execute("DELETE FROM clocked WHERE at < datetime('now', '-1 day')")

        outcomes = run(clock_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert differing_tables(clock_cluster) == set()

    def test_no_two_rows_share_a_random_value(self, clock_cluster: RqlitedCluster) -> None:
        update = "UPDATE clocked SET random = hex(randomblob(8)), exact = julianday('n' || ?) WHERE v = ?"

        def client(number: int) -> None:
            with connect_to_cluster(clock_cluster, autocommit=number % 2 == 0) as connection:
                for step in range(5):
                    # Two clients insert each `v`, except the last value, which is unique to this client.
                    v = step * 10 + (number if step == 4 else number // 2)
                    with suppress(pyrqlite.NotSupportedError, pyrqlite.SerializationError):
                        connection.execute("INSERT INTO clocked(v) VALUES (?)", (v,))
                        connection.execute(update, ("ow", v))
                        connection.commit()
                    connection.rollback()

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(client, range(8)))
        with connect_to_cluster(clock_cluster, autocommit=True) as connection:
            drawn = connection.execute(
                "SELECT random FROM clocked WHERE length(random) = 16"
            ).fetchall()
        assert len(set(drawn)) == len(drawn) >= 4
        wait_for_replication(clock_cluster)
        assert differing_tables(clock_cluster) == set()

    def test_nodes_diverge_without_freezing(self, clock_cluster: RqlitedCluster) -> None:
        execute(clock_cluster, "INSERT INTO clocked(v) VALUES (1), (2)")
        wait_for_replication(clock_cluster)
        assert differing_tables(clock_cluster) == {"clocked"}


def read_then_write(query: str) -> Body:
    """Return a transaction body that runs `query` and expects rows."""

    def body(connection: Connection) -> None:
        assert connection.execute(query).fetchall()

    return body


class TestExternalTimestamps:
    """Timestamps that each node generated separately, for writes by other drivers."""

    READS = (
        "SELECT * FROM clocked WHERE id = 1",
        "SELECT id, at, exact FROM clocked WHERE v < 3",
        "SELECT max(exact) FROM clocked",
        "SELECT c.exact FROM clocked c JOIN clocked d ON d.id = c.id WHERE c.v = 2",
    )

    @pytest.fixture
    def filled_cluster(self, clock_cluster: RqlitedCluster) -> RqlitedCluster:
        execute(clock_cluster, *(f"INSERT INTO clocked(v) VALUES ({v})" for v in range(10)))
        wait_for_replication(clock_cluster)
        assert differing_tables(clock_cluster) == {"clocked"}
        return clock_cluster

    def test_transactions_reading_timestamps_survive_replay(
        self, filled_cluster: RqlitedCluster
    ) -> None:
        def body(connection: Connection) -> None:
            for query in self.READS:
                read_then_write(query)(connection)

        outcomes = run(filled_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept

    @pytest.mark.parametrize("query", READS)
    def test_changed_timestamp_conflicts(self, filled_cluster: RqlitedCluster, query: str) -> None:
        with (
            connect_to_cluster(filled_cluster) as connection,
            connect_to_cluster(filled_cluster, autocommit=True) as other,
        ):
            read_then_write(query)(connection)
            other.execute("UPDATE clocked SET exact = 'z' WHERE id IN (1, 3)")
            connection.execute("INSERT INTO done VALUES (1)")
            with pytest.raises(pyrqlite.SerializationError):
                connection.commit()


class TestTriggersAndChecks:
    """Time functions in the schema, which the driver cannot freeze."""

    WRITE = "INSERT INTO watched(v) VALUES (?)"

    @pytest.fixture
    def trigger_cluster(self, uneven_cluster: RqlitedCluster) -> RqlitedCluster:
        execute(
            uneven_cluster,
            DONE,
            "CREATE TABLE watched(id INTEGER PRIMARY KEY, v INTEGER)",
            "CREATE TABLE trail(v INTEGER, exact TEXT)",
            "CREATE TRIGGER follow AFTER INSERT ON watched BEGIN "
            "INSERT INTO trail VALUES (new.v, strftime('%Y-%m-%d %H:%M:%f', 'now')); END",
        )
        return uneven_cluster

    def test_transactions_survive_replay(self, trigger_cluster: RqlitedCluster) -> None:
        def body(connection: Connection) -> None:
            connection.execute("SELECT * FROM trail").fetchall()
            connection.execute(self.WRITE, (1,))
            assert connection.execute("SELECT v FROM watched").fetchall()

        outcomes = run(trigger_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert not differing_tables(trigger_cluster)
