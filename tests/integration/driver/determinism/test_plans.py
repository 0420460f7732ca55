"""Query plans can differ between nodes, because each node gathers its own statistics.

In these tests, only one node has analyzed its tables.
"""

import pytest

from pyrqlite import Connection
from tests.integration.driver.determinism.workload import DONE, Body, connect_to_cluster, run
from tests.support.node_contents import (
    OPTIMIZER,
    differing_tables,
    execute,
    lead_without_statistics,
    rows,
    trigger_maintenance,
    wait_for_replication,
)
from tests.support.rqlited import RqlitedCluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.before(10, 10, 2, reason="newer nodes send their ANALYZE through the log"),
]

# Without statistics, SQLite uses the index for the equality test. With them, it uses the more selective index.
SCHEMA = (
    DONE,
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a INTEGER, b INTEGER, doc TEXT)",
    "CREATE INDEX by_b ON t(b)",
    "CREATE INDEX by_a ON t(a)",
    "CREATE TABLE few(id INTEGER PRIMARY KEY, a INTEGER)",
    "CREATE TABLE copied(id INTEGER PRIMARY KEY, source INTEGER)",
    "CREATE TABLE last(id INTEGER PRIMARY KEY, source INTEGER)",
    "INSERT INTO last VALUES (1, 0)",
)
FILTER = "a = 1 AND b BETWEEN 60 AND 90"
ORDER = f"SELECT id, a, b FROM t WHERE {FILTER}"
JOIN = "SELECT t.id, few.id FROM t JOIN few ON few.a = t.a WHERE t.a = 1 AND t.b BETWEEN 60 AND 90"
DISTINCT = f"SELECT DISTINCT a, b FROM t WHERE {FILTER}"
CUT = f"SELECT id FROM t WHERE {FILTER} LIMIT 3"
SCALAR = f"SELECT (SELECT id FROM t WHERE {FILTER})"
READS = [ORDER, JOIN, DISTINCT, CUT, SCALAR]


@pytest.fixture
def indexed_cluster(uneven_cluster: RqlitedCluster) -> RqlitedCluster:
    """Indexed tables for which one node chooses different query plans."""
    execute(
        uneven_cluster,
        *SCHEMA,
        *(["INSERT INTO t VALUES (?, ?, ?, '{}')", n, n % 3, n * 37 % 200] for n in range(200)),
        *(["INSERT INTO few VALUES (?, ?)", n, n % 3] for n in range(6)),
    )
    trigger_maintenance(uneven_cluster)
    return uneven_cluster


def make_query_body(query: str) -> Body:
    """Return a transaction body that runs `query` and expects rows."""

    def body(connection: Connection) -> None:
        assert connection.execute(query).fetchall()

    return body


def test_query_results_differ_between_nodes(indexed_cluster: RqlitedCluster) -> None:
    for query in READS:
        assert len({str(rows(node, query)) for node in indexed_cluster.nodes}) == 2, query


class TestReads:
    """Queries whose rows or row order depend on the plan."""

    def test_transactions_survive_replay(self, indexed_cluster: RqlitedCluster) -> None:
        def body(connection: Connection) -> None:
            for query in READS:
                make_query_body(query)(connection)

        outcomes = run(indexed_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert differing_tables(indexed_cluster) == set()


class TestErrors:
    """A failing expression that only some plans evaluate."""

    QUERY = f"SELECT count(*) FROM t WHERE json_extract(doc, '$.x') IS NULL AND {FILTER}"

    @pytest.fixture
    def bad_json_cluster(self, indexed_cluster: RqlitedCluster) -> RqlitedCluster:
        execute(indexed_cluster, "UPDATE t SET doc = 'none' WHERE a <> 1 AND b BETWEEN 60 AND 90")
        lead_without_statistics(indexed_cluster)
        return indexed_cluster

    def test_transactions_survive_replay(self, bad_json_cluster: RqlitedCluster) -> None:
        outcomes = run(bad_json_cluster, make_query_body(self.QUERY))
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept


class TestFailingColumns:
    """A generated column that fails for a row outside the result, and that only some plans compute."""

    QUERY = f"SELECT id, part FROM t WHERE {FILTER} ORDER BY id LIMIT 3"

    @pytest.fixture
    def failing_column_cluster(self, indexed_cluster: RqlitedCluster) -> RqlitedCluster:
        execute(
            indexed_cluster,
            f"UPDATE t SET doc = 'none' WHERE {FILTER} AND id = 175",  # first when ordered by b, last by id
            "ALTER TABLE t ADD COLUMN part AS (json_extract(doc, '$.x'))",
        )
        lead_without_statistics(indexed_cluster)
        return indexed_cluster

    def test_transactions_survive_replay(self, failing_column_cluster: RqlitedCluster) -> None:
        outcomes = run(failing_column_cluster, make_query_body(self.QUERY))
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept


class TestWrites:
    """Writes whose effect depends on the plan. The driver splits them only in a transaction."""

    FROM = f"UPDATE last SET source = t.id FROM t WHERE {FILTER}"
    SELECT = f"INSERT INTO copied(source) SELECT DISTINCT id FROM t WHERE {FILTER}"
    ONE = f"REPLACE INTO copied(id, source) SELECT * FROM (SELECT id, a FROM t WHERE {FILTER}) LIMIT 1"
    CASES = pytest.mark.parametrize(
        ("write", "look", "table"),
        [
            (FROM, "SELECT source FROM last WHERE id = 1", "last"),
            (SELECT, "SELECT source FROM copied WHERE id = 2", "copied"),
            (ONE, "SELECT count(*) FROM copied", "copied"),  # last_insert_rowid() reveals which row
        ],
        ids=["update_from", "insert_select", "rowid"],
    )

    @CASES
    def test_transactions_survive_replay(
        self, indexed_cluster: RqlitedCluster, write: str, look: str, table: str
    ) -> None:
        def body(connection: Connection) -> None:
            connection.execute(write)
            assert connection.execute(look).fetchall()

        outcomes = run(indexed_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert differing_tables(indexed_cluster) == set()

    @CASES
    def test_plan_dependent_write_is_equal_on_all_nodes(
        self, indexed_cluster: RqlitedCluster, write: str, look: str, table: str
    ) -> None:
        optimizer = indexed_cluster.nodes[OPTIMIZER]
        with connect_to_cluster(indexed_cluster, autocommit=True) as connection:
            connection.execute("DELETE FROM copied")  # creates the driver's tables
            trigger_maintenance(indexed_cluster)
            if indexed_cluster.leader() is not optimizer:
                connection.admin.step_down(optimizer.status("store.node_id"))
            connection.execute(write)
        wait_for_replication(indexed_cluster)
        assert differing_tables(indexed_cluster) == set()


class TestTies:
    """Writes that pick the first of several tied rows."""

    FIRST = f"SELECT id FROM t WHERE {FILTER} ORDER BY doc"
    CLAIM = f"UPDATE t SET a = 7 WHERE id = ({FIRST} LIMIT 1)"

    def test_nodes_pick_different_rows_without_driver(
        self, indexed_cluster: RqlitedCluster
    ) -> None:
        execute(indexed_cluster, self.CLAIM)
        wait_for_replication(indexed_cluster)
        assert differing_tables(indexed_cluster) == {"t"}

    def test_all_nodes_pick_the_same_rows(self, indexed_cluster: RqlitedCluster) -> None:
        with connect_to_cluster(indexed_cluster) as connection:
            for autocommit in True, False:
                connection.autocommit = autocommit
                connection.execute(f"CREATE TABLE kept_{autocommit} AS {CUT}")
                connection.execute(f"UPDATE last SET source = ({self.FIRST})")
                connection.execute(f"INSERT INTO copied(source) {self.FIRST} LIMIT 2 OFFSET 1")
                assert connection.execute(f"{self.CLAIM} RETURNING id").fetchall()
                connection.executemany(self.CLAIM.replace("7", "?"), [(8,), (9,)])
                connection.commit()
            connection.executescript(
                f"CREATE TABLE kept AS {CUT}; DELETE FROM t WHERE id IN ({CUT})"
            )
        wait_for_replication(indexed_cluster)
        assert differing_tables(indexed_cluster) == set()

    @pytest.mark.parametrize("key", ["", "NOT NULL PRIMARY KEY"])
    def test_copied_rows_tie_in_the_same_order(
        self, indexed_cluster: RqlitedCluster, key: str
    ) -> None:
        with connect_to_cluster(indexed_cluster, autocommit=True) as connection:
            connection.execute(f"CREATE TABLE inserted (id TEXT {key}, a, b)")
            connection.execute(f"INSERT INTO inserted {ORDER}")
            connection.execute(f"CREATE TABLE created AS {ORDER}")
            connection.executescript(f"CREATE TABLE scripted AS {ORDER}")
            connection.execute(f"INSERT INTO copied(source) SELECT id FROM t WHERE {FILTER}")

            for table in "inserted", "created", "scripted":
                first = f"SELECT id FROM {table} ORDER BY a LIMIT 3"
                connection.execute(f"DELETE FROM {table} WHERE id IN ({first})")

        wait_for_replication(indexed_cluster)
        assert differing_tables(indexed_cluster) == set()


class TestUniqueKeyShifts:
    """An UPDATE of a unique column that succeeds or fails depending on the row order.

    Unless the write is split, the node with the other plan loses the transaction, as it would
    with any client.
    """

    MOVE = "UPDATE u SET k = k + 3 WHERE a = 1 AND b BETWEEN 60 AND 90"

    @pytest.fixture
    def unique_key_cluster(self, uneven_cluster: RqlitedCluster) -> RqlitedCluster:
        values = ([n, n % 3, 200 - n, 1000 - n] for n in range(200))
        execute(
            uneven_cluster,
            DONE,
            "CREATE TABLE u(id INTEGER PRIMARY KEY, a INTEGER, b INTEGER, k INTEGER UNIQUE)",
            "CREATE INDEX u_by_b ON u(b)",
            "CREATE INDEX u_by_a ON u(a)",
            *(["INSERT INTO u VALUES (?, ?, ?, ?)", *row] for row in values),
            "DELETE FROM u WHERE a = 1 AND b NOT BETWEEN 60 AND 90",
        )
        trigger_maintenance(uneven_cluster)
        lead_without_statistics(uneven_cluster)
        return uneven_cluster

    @pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
    def test_unsplit_update_is_applied_on_all_nodes(
        self, unique_key_cluster: RqlitedCluster
    ) -> None:
        def body(connection: Connection) -> None:
            with connection.pipeline():
                connection.execute(self.MOVE)

        outcomes = run(unique_key_cluster, body, count=1)
        assert outcomes.acknowledged == {0}
        assert outcomes.kept

    def test_split_update_is_applied_on_all_nodes(self, unique_key_cluster: RqlitedCluster) -> None:
        outcomes = run(
            unique_key_cluster, lambda connection: connection.execute(self.MOVE), count=1
        )
        assert outcomes.after == [{0}] * 3

    def test_per_row_updates_are_applied_on_all_nodes(
        self, unique_key_cluster: RqlitedCluster
    ) -> None:
        def body(connection: Connection) -> None:
            found = connection.execute("SELECT id, k FROM u WHERE a = 1 ORDER BY id").fetchall()
            moves = [(key + 3, row) for row, key in found]
            connection.executemany("UPDATE u SET k = ? WHERE id = ?", moves)

        outcomes = run(unique_key_cluster, body)
        assert len(outcomes.acknowledged) == 5
        assert outcomes.kept
        assert differing_tables(unique_key_cluster) == set()
