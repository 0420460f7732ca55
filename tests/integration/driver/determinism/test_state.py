"""Node-local state: SQLite connection state, implicit rowids and planner statistics.

This state is lost or different after a node restarts from a snapshot.
"""

import json
from contextlib import suppress

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.integration.driver.determinism.workload import DONE, Body, connect_to_cluster, run
from tests.support.node_contents import (
    differing_tables,
    execute,
    replay,
    rows,
    snapshot,
    trigger_maintenance,
    wait_for_replication,
)
from tests.support.rqlited import RqlitedCluster

pytestmark = pytest.mark.cluster


@pytest.fixture
def with_tables(uneven_cluster: RqlitedCluster) -> RqlitedCluster:
    """A cluster with the tables for these tests."""
    execute(
        uneven_cluster,
        DONE,
        "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER CHECK (n < 10))",
        "CREATE TABLE audit(id INTEGER PRIMARY KEY, rowid_seen INTEGER, changed INTEGER, total INTEGER)",
        "INSERT INTO t VALUES (77, 'Anna', 1)",
    )
    return uneven_cluster


def snapshot_all(cluster: RqlitedCluster) -> None:
    """Take a snapshot on every node, so that a restart does not replay earlier entries."""
    wait_for_replication(cluster)
    for node in cluster.nodes:
        snapshot(node)


def make_reading_body(query: str) -> Body:
    """Return a transaction body that writes and then runs `query`."""

    def body(connection: Connection) -> None:
        connection.execute("INSERT INTO audit(changed) VALUES (0)")
        assert connection.execute(query).fetchall()

    return body


class TestCounts:
    """`last_insert_rowid()`, `changes()` and `total_changes()`."""

    COPY = (
        "INSERT INTO audit(rowid_seen, changed, total) "
        "VALUES (last_insert_rowid(), changes(), total_changes())"
    )

    def test_frozen_to_connection_counters(self, with_tables: RqlitedCluster) -> None:
        with connect_to_cluster(with_tables, autocommit=True) as connection:
            connection.execute("INSERT INTO t VALUES (90, 'Bert', 1)")
            snapshot_all(with_tables)
            connection.execute(self.COPY)
        outcomes = run(with_tables, lambda connection: connection.execute(self.COPY))
        assert outcomes.kept
        assert differing_tables(with_tables) == set()
        assert rows(with_tables.nodes[0], "SELECT * FROM audit LIMIT 1") == [(1, 90, 1, 1)]

    def test_nodes_diverge_without_freezing(self, with_tables: RqlitedCluster) -> None:
        with connect_to_cluster(with_tables, autocommit=True) as connection:
            connection.execute("INSERT INTO t VALUES (90, 'Bert', 1)")
        snapshot_all(with_tables)
        stored = {str(rows(node, "SELECT * FROM audit")) for node in with_tables.nodes}
        execute(with_tables, self.COPY)
        wait_for_replication(with_tables)
        replay(with_tables)
        after = [rows(node, "SELECT rowid_seen FROM audit LIMIT 1") for node in with_tables.nodes]
        assert stored == {"[]"}
        assert [(0,)] in after, "a node that was started again knows of no rowid"

    IGNORED = "INSERT OR IGNORE INTO t(name) VALUES ('Anna')"

    def ignored(self, connection: Connection) -> None:
        assert connection.execute(self.IGNORED).rowcount == 0

    def test_ignored_insert_does_not_depend_on_last_rowid(
        self, with_tables: RqlitedCluster
    ) -> None:
        snapshot_all(with_tables)
        outcomes = run(with_tables, self.ignored)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept


class TestPragmas:
    """Another client's PRAGMA stays set on a node's connection, even after a rollback."""

    QUERY = "SELECT count(*) FROM t WHERE name LIKE 'anna'"

    @pytest.fixture
    def stuck_pragma_cluster(self, with_tables: RqlitedCluster) -> RqlitedCluster:
        statements = ["PRAGMA case_sensitive_like = ON", "SELECT json_extract('{}', 'no path')"]
        body = json.dumps(statements).encode()
        response = with_tables.leader().send("POST", "/db/execute?transaction", body).json
        assert "error" in response["results"][-1]
        snapshot_all(with_tables)
        return with_tables

    def test_transactions_survive_replay(self, stuck_pragma_cluster: RqlitedCluster) -> None:
        outcomes = run(stuck_pragma_cluster, make_reading_body(self.QUERY))
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept

    @pytest.mark.parametrize("autocommit", [True, False])
    @pytest.mark.parametrize(
        "pragma", ["case_sensitive_like", "ignore_check_constraints", "recursive_triggers"]
    )
    def test_pragma_never_reaches_raft_log(
        self, with_tables: RqlitedCluster, pragma: str, autocommit: bool
    ) -> None:
        before = with_tables.leader().status("store.raft.applied_index")
        with (
            connect_to_cluster(with_tables, autocommit=autocommit) as connection,
            suppress(pyrqlite.NotSupportedError),
        ):
            connection.execute(f"PRAGMA {pragma} = ON")
        assert with_tables.leader().status("store.raft.applied_index") == before


class TestTemporaryTables:
    """Another client's TEMP tables exist until the node restarts."""

    QUERY = "SELECT v FROM scratch"

    @pytest.fixture
    def temp_table_cluster(self, with_tables: RqlitedCluster) -> RqlitedCluster:
        execute(with_tables, "CREATE TEMP TABLE scratch(v)", "INSERT INTO scratch VALUES (1)")
        snapshot_all(with_tables)
        return with_tables

    def test_transactions_survive_replay(self, temp_table_cluster: RqlitedCluster) -> None:
        outcomes = run(temp_table_cluster, make_reading_body(self.QUERY))
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept

    @pytest.mark.parametrize("autocommit", [True, False])
    def test_temp_table_is_not_created_on_server(
        self, with_tables: RqlitedCluster, autocommit: bool
    ) -> None:
        with connect_to_cluster(with_tables, autocommit=autocommit) as connection:
            connection.execute("CREATE TEMP TABLE mine(v)")
            connection.commit()
        execute(with_tables, "CREATE TEMP TABLE mine(v)", "DROP TABLE mine")


@pytest.mark.before(10, 11, reason="newer nodes send their VACUUM through the log")
class TestRenumberedRowids:
    """Rowids in a table without an INTEGER PRIMARY KEY, after one node runs VACUUM."""

    READS = (
        "SELECT rowid, v FROM bag WHERE v = 25",
        "SELECT v FROM bag WHERE rowid = 25",
        "SELECT count(*) FROM bag WHERE rowid > 30",
    )

    @pytest.fixture
    def renumbered_cluster(self, with_tables: RqlitedCluster) -> RqlitedCluster:
        execute(
            with_tables,
            "CREATE TABLE bag(v INTEGER)",
            *(["INSERT INTO bag VALUES (?)", v] for v in range(1, 51)),
            "DELETE FROM bag WHERE v <= 20",
        )
        trigger_maintenance(with_tables)
        bounds = [
            rows(node, "SELECT min(rowid), max(rowid) FROM bag") for node in with_tables.nodes
        ]
        assert sorted(bounds) == [[(1, 30)], [(21, 50)], [(21, 50)]]
        return with_tables

    def test_transactions_survive_replay(self, renumbered_cluster: RqlitedCluster) -> None:
        def body(connection: Connection) -> None:
            for query in self.READS:
                connection.execute(query).fetchall()
            connection.execute("INSERT INTO bag VALUES (0)")

        outcomes = run(renumbered_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert differing_tables(renumbered_cluster) == set()


@pytest.mark.before(10, 10, 2, reason="newer nodes send their ANALYZE through the log")
class TestStatistics:
    """`sqlite_stat1` exists on only one node, so `sqlite_schema` differs too."""

    READS = ("SELECT count(*) FROM sqlite_schema", "SELECT name FROM sqlite_master")

    @pytest.fixture
    def analyzed_cluster(self, with_tables: RqlitedCluster) -> RqlitedCluster:
        trigger_maintenance(with_tables)
        return with_tables

    def test_transactions_survive_replay(self, analyzed_cluster: RqlitedCluster) -> None:
        def body(connection: Connection) -> None:
            for query in self.READS:
                assert connection.execute(query).fetchall()

        outcomes = run(analyzed_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
