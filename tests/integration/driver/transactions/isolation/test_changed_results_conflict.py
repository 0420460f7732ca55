"""A transaction conflicts if another client changes one of its results before the commit."""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.limits import without_validation
from tests.support.meter import count_requests

pytestmark = pytest.mark.main

io_mode = sync_only  # these tests do not depend on the I/O mode


@dataclass(frozen=True)
class Case:
    """A transaction's statements, and the concurrent writes that change their results."""

    look: Callable[[Connection], object]
    change: tuple[str, ...]


def statement(sql: str, *values: Any) -> Callable[[Connection], object]:
    return lambda connection: connection.execute(sql, values)


def rows(sql: str, *values: Any) -> Callable[[Connection], object]:
    return lambda connection: query(connection, sql, *values)


def in_pipeline(write: str, read: str) -> Callable[[Connection], object]:
    """Return a callback that runs `write` in a pipeline and then runs `read`."""

    def look(connection: Connection) -> object:
        with connection.pipeline():
            connection.execute(write)
        return query(connection, read)

    return look


def read_back(write: str, read: str) -> Callable[[Connection], object]:
    """Return a callback that runs `write` and then `read`."""

    def look(connection: Connection) -> object:
        connection.execute(write)
        return query(connection, read)

    return look


def executemany_step(sql: str, *values: Any) -> Callable[[Connection], object]:
    return lambda connection: connection.executemany(sql, values)


SWAP = ("UPDATE t SET a = a + 100 WHERE id = 1", "UPDATE t SET a = 10 WHERE id = 2")

CASES = {
    "one row": Case(rows("SELECT a FROM t WHERE id = 1"), ("UPDATE t SET a = 0 WHERE id = 1",)),
    "no row": Case(rows("SELECT a FROM t WHERE id = 9"), ("INSERT INTO t VALUES (9, 1, 'x')",)),
    "several rows": Case(rows("SELECT a FROM t"), ("UPDATE t SET a = 11 WHERE id = 2",)),
    "a duplicate row": Case(
        rows("SELECT a FROM t WHERE a = 10"), ("INSERT INTO t VALUES (9, 10, 'z')",)
    ),
    "a range": Case(
        rows("SELECT id FROM t WHERE a BETWEEN 5 AND 25"), ("INSERT INTO t VALUES (9, 15, 'x')",)
    ),
    "a count": Case(rows("SELECT count(*) FROM t"), ("DELETE FROM t WHERE id = 3",)),
    "a count of values": Case(
        rows("SELECT count(b) FROM t"), ("UPDATE t SET b = NULL WHERE id = 3",)
    ),
    "a join": Case(
        rows("SELECT t.id, u.name FROM t JOIN u ON u.id = t.id"), ("DELETE FROM u WHERE id = 2",)
    ),
    "an outer join": Case(
        rows("SELECT t.id, u.name FROM t LEFT JOIN u ON u.id = t.id WHERE t.id = 3"),
        ("INSERT INTO u VALUES (3, 'c', 0)",),
    ),
    "a limit that cuts nothing": Case(
        rows("SELECT a FROM t WHERE b = 'x' LIMIT 21"), ("INSERT INTO t VALUES (9, 1, 'x')",)
    ),
    "a limit that cuts": Case(
        rows("SELECT id FROM t ORDER BY id LIMIT 2"), ("INSERT INTO t VALUES (0, 1, 'x')",)
    ),
    "a page": Case(
        rows("SELECT id FROM t ORDER BY id LIMIT 1 OFFSET 1"), ("DELETE FROM t WHERE id = 1",)
    ),
    "the first places, where NULLs come first": Case(
        rows("SELECT t.id, n FROM t LEFT JOIN u ON t.id = u.id ORDER BY n LIMIT 1"),
        ("UPDATE u SET id = 9 WHERE id = 1",),
    ),
    "that there are no NULLs before the first place": Case(
        rows("SELECT b FROM t ORDER BY b LIMIT 1"), ("INSERT INTO t VALUES (9, 9, NULL)",)
    ),
    "a generated column": Case(
        rows("SELECT shown FROM made WHERE shown > ''"), ("UPDATE made SET a = '\"B\"'",)
    ),
    "a generated column that may fail": Case(
        rows("SELECT part FROM made"), ("UPDATE made SET a = '7'",)),
    "a limit in any order": Case(
        rows("SELECT a FROM t LIMIT 1"), ("UPDATE t SET a = a + 1",)),
    "a sum": Case(
        rows("SELECT sum(a), count(*) FROM t WHERE b <> 'y' LIMIT ?", 1),
        ("UPDATE t SET a = 0 WHERE id = 1",),
    ),
    "a sum of nothing": Case(
        rows("SELECT sum(n) FROM u WHERE name = 'q'"), ("UPDATE u SET name = 'q' WHERE id = 1",)
    ),
    "a sum that is the same by numbers of another type": Case(
        rows("SELECT sum(a) FROM t"),
        ("UPDATE t SET a = 9.5 WHERE id = 1", "UPDATE t SET a = 20.5 WHERE id = 2"),
    ),
    "a total": Case(rows("SELECT total(a) FROM t"), ("UPDATE t SET a = 0 WHERE id = 1",)),
    "a LIKE": Case(
        rows("SELECT id FROM t WHERE b LIKE 'x%'"), ("UPDATE t SET b = 'xx' WHERE id = 3",)),
    "an exists": Case(
        rows("SELECT 1 AS a FROM t WHERE a > 5 LIMIT 1"), ("DELETE FROM t",)
    ),
    "that nothing exists": Case(
        rows("SELECT (1) FROM t WHERE a = 5 LIMIT 1"), ("INSERT INTO t VALUES (9, 5, 'x')",)
    ),
    "a largest value": Case(
        rows("SELECT max(a) FROM t WHERE b <> 'x'"), ("INSERT INTO t VALUES (9, 31, 'w')",)
    ),
    "a smallest value of none": Case(
        rows("SELECT min(a) FROM t WHERE b = 'w'"), ("INSERT INTO t VALUES (9, 31, 'w')",)
    ),
    "extremes beside a count": Case(
        rows("SELECT max(name), min(n), count(*) FROM u"), ("DELETE FROM u WHERE id = 1",)
    ),
    "an extreme blob": Case(
        rows("SELECT max(value), min(key) FROM k"), ("DELETE FROM k WHERE key = 'blob'",)
    ),
    "the last place": Case(
        rows("SELECT b, a FROM t ORDER BY a DESC LIMIT 1"), ("INSERT INTO t VALUES (9, 31, 'x')",)
    ),
    "the first places": Case(
        rows("SELECT b FROM t WHERE id < ? ORDER BY b, a LIMIT ?", 9, 2),
        ("UPDATE t SET b = 'xx' WHERE id = 3",),
    ),
    "existence": Case(
        rows("SELECT EXISTS (SELECT 1 FROM t WHERE a = 99)"), ("INSERT INTO t VALUES (9, 99, 'x')",)
    ),
    "a subquery": Case(
        rows("SELECT (SELECT a FROM t WHERE a = 99)"), ("INSERT INTO t VALUES (9, 99, 'x')",)),
    "a union": Case(
        rows("SELECT a FROM t UNION SELECT n FROM u"), ("UPDATE u SET n = 77 WHERE id = 1",)),
    "a common table": Case(
        rows("WITH w AS (SELECT a FROM t) SELECT * FROM w"), ("DELETE FROM t WHERE id = 1",)),
    "the order of equal rows": Case(
        rows("SELECT b FROM t ORDER BY length(b), b DESC"),
        ("UPDATE t SET b = 'w' WHERE id = 1",)),
    "a count of an UPDATE": Case(
        statement("UPDATE t SET b = 'new' WHERE a = 10"), ("UPDATE t SET a = 10 WHERE id = 2",)
    ),
    "no row to UPDATE": Case(
        statement("UPDATE t SET b = 'new' WHERE a = 99"), ("UPDATE t SET a = 99 WHERE id = 2",)
    ),
    "a count of a DELETE": Case(
        statement("DELETE FROM t WHERE a >= 20"), ("DELETE FROM t WHERE id = 2",)
    ),
    "a count of an expression": Case(
        statement("UPDATE t SET b = 'n' WHERE a + 1 > 20"),
        ("UPDATE t SET a = 0 WHERE id = 3",)),
    "an ignored row": Case(
        statement("INSERT OR IGNORE INTO u(name) VALUES ('a')"), ("DELETE FROM u WHERE id = 1",)
    ),
    "a count of an INSERT ... SELECT": Case(
        statement("INSERT INTO plain(x) SELECT id FROM t WHERE a > 10"),
        ("DELETE FROM t WHERE id = 2",)),
    "counts of many UPDATEs": Case(
        executemany_step("UPDATE t SET b = ? WHERE a = ?", ("p", 10), ("q", 20)),
        ("UPDATE t SET a = 20 WHERE id = 3",),
    ),
    "counts of many DELETEs": Case(
        executemany_step("DELETE FROM t WHERE a = ?", (10,), (20,)), ("DELETE FROM t WHERE id = 2",)
    ),
    "counts of many INSERTs that ignore": Case(
        executemany_step("INSERT OR IGNORE INTO u(name) VALUES (?)", ("a",), ("z",)),
        ("DELETE FROM u WHERE name = 'a'",)),
    "RETURNING of an UPDATE": Case(
        rows("UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a"),
        ("UPDATE t SET a = a + 5 WHERE id = 1",),
    ),
    "RETURNING of a DELETE": Case(
        rows("DELETE FROM t WHERE id = 1 RETURNING a"), ("UPDATE t SET a = a + 5 WHERE id = 1",)
    ),
    "RETURNING of an upsert": Case(
        rows(
            "INSERT INTO u(name, n) VALUES ('a', 1) ON CONFLICT(name) DO UPDATE SET n = n + 1 RETURNING n"
        ),
        ("UPDATE u SET n = n + 1 WHERE name = 'a'",),
    ),
    "RETURNING of an upsert by its key": Case(
        rows("INSERT INTO t VALUES (?, 1, '') ON CONFLICT(id) DO UPDATE SET a = a + 1 RETURNING a", 1),
        ("UPDATE t SET a = a + 1 WHERE id = 1",),
    ),
    "RETURNING of an upsert that moves what it is found by": Case(
        rows("INSERT INTO u(name) VALUES ('a') ON CONFLICT(name) DO UPDATE SET name = 'c' RETURNING id"),
        ("UPDATE u SET name = 'c' WHERE id = 1", "UPDATE u SET name = 'a' WHERE id = 2",
         "UPDATE u SET name = 'd' WHERE id = 1")),
    "RETURNING of a generated column": Case(
        rows("UPDATE made SET a = a RETURNING shown"), ("UPDATE made SET a = '\"q\"'",)
    ),
    "RETURNING of an expression": Case(
        rows("UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a * 2"),
        ("UPDATE t SET a = a + 5 WHERE id = 1",)),
    "RETURNING of an UPDATE FROM": Case(
        rows("UPDATE t SET a = u.n FROM u WHERE u.id = t.id RETURNING t.id, t.a"),
        ("UPDATE u SET n = 55 WHERE id = 1",)),
    "RETURNING of a table without rowid": Case(
        rows("UPDATE k SET value = value + 1 WHERE key = 'a' RETURNING value"),
        ("UPDATE k SET value = 50 WHERE key = 'a'",),
    ),
    "RETURNING of a blob's length": Case(
        rows("UPDATE k SET value = value WHERE key = 'blob' RETURNING value"),
        ("UPDATE k SET value = x'00' WHERE key = 'blob'",),
    ),
    "which row was deleted": Case(rows("DELETE FROM t WHERE a = 10 RETURNING id"), SWAP),
    "which row was updated": Case(
        rows("UPDATE t SET b = 'x' WHERE a = 10 RETURNING id, b"), SWAP
    ),
    "which row was updated, by a moving key": Case(
        rows("UPDATE t SET id = id + 50 WHERE a = 10 RETURNING b"),
        ("UPDATE t SET a = 11 WHERE id = 1", "INSERT INTO t VALUES (7, 10, 'w')")),
    "which row was in the way": Case(
        rows(
            "INSERT INTO u(name, n) VALUES ('a', 1) ON CONFLICT(name) DO UPDATE SET n = 7 RETURNING id"
        ),
        ("UPDATE u SET name = 'x' WHERE id = 1", "UPDATE u SET name = 'a', n = 5 WHERE id = 2",
         "UPDATE u SET n = 7 WHERE id = 1"),
    ),
    "what a write in a pipeline has read": Case(
        in_pipeline("UPDATE t SET b = (SELECT max(n) FROM u)", "SELECT b FROM t WHERE id = 1"),
        ("UPDATE u SET n = 9 WHERE id = 1",),
    ),
    "what an UPDATE has read": Case(
        read_back("UPDATE t SET a = (SELECT n FROM u WHERE id = 1) WHERE id = 1", "SELECT a FROM t"),
        ("UPDATE u SET n = 9 WHERE id = 1",),
    ),
    "what an UPDATE has read from another table": Case(
        read_back("UPDATE t SET a = n FROM u WHERE u.id = t.id", "SELECT a FROM t WHERE id = 1"),
        ("UPDATE u SET n = 9 WHERE id = 1",),
    ),
    "what an INSERT has read": Case(
        read_back("INSERT INTO t SELECT 9, n, 'x' FROM u WHERE id = 1", "SELECT a FROM t WHERE id = 9"),
        ("UPDATE u SET n = 9 WHERE id = 1",),
    ),
    "what an upsert has read": Case(
        read_back(
            "INSERT INTO t(id) VALUES (1) ON CONFLICT DO UPDATE SET a = (SELECT n FROM u WHERE id = 1)",
            "SELECT a FROM t WHERE id = 1",
        ),
        ("UPDATE u SET n = 9 WHERE id = 1",),
    ),
    "that a table is not there": Case(
        rows("SELECT count(*) FROM sqlite_schema WHERE name = 'fresh'"), ("CREATE TABLE fresh(a)",)
    ),
    "that no row has a key": Case(
        rows("SELECT * FROM t WHERE id = 77"), ("UPDATE t SET rowid = 77 WHERE id = 1",)
    ),
    "which row was ignored": Case(
        rows("INSERT OR IGNORE INTO u VALUES (1, 'a', 0), (8, 'h', 0) RETURNING id"),
        ("DELETE FROM u WHERE id = 1", "INSERT INTO u VALUES (8, 'h', 0)"),
    ),
}  # fmt: skip

DATA = (
    "CREATE TABLE made (id INTEGER PRIMARY KEY, a, shown AS (lower(a)), part AS (a ->> '$'))",
    "INSERT INTO made(a) VALUES ('\"x\"')",
    "INSERT INTO t VALUES (1, 10, 'x'), (2, 20, 'y'), (3, 30, 'z')",
    "INSERT INTO u VALUES (1, 'a', 1), (2, 'b', 2)",
    "INSERT INTO k VALUES ('a', 1), ('blob', x'0011')",
)


@pytest.fixture
def filled_database(other: Connection) -> Connection:
    for sql in DATA:
        other.execute(sql)
    return other


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
class TestObservation:
    def look(self, case: Case, client: Connection) -> None:
        case.look(client)
        client.execute("INSERT INTO plain VALUES ('done', 1)")

    def test_changed_result_conflicts(
        self, case: Case, client: Connection, filled_database: Connection
    ) -> None:
        self.look(case, client)
        for sql in case.change:
            filled_database.execute(sql)
        with pytest.raises(SerializationError, match="run the transaction again") as caught:
            client.commit()
        client.rollback()
        assert str(caught.value.statement) in str(caught.value)
        assert query(filled_database, "SELECT * FROM plain") == []
        assert not client.in_transaction
        client.execute("INSERT INTO plain VALUES ('again', 1)")
        client.commit()
        assert query(filled_database, "SELECT x FROM plain") == [("again",)]

    def test_unchanged_result_commits(
        self, case: Case, client: Connection, filled_database: Connection
    ) -> None:
        self.look(case, client)
        filled_database.execute("INSERT INTO k VALUES ('unrelated', 1)")
        client.commit()
        assert query(filled_database, "SELECT 1 FROM plain WHERE x = 'done'") == [(1,)]

    @pytest.mark.slow
    def test_change_is_missed_without_validation(
        self, case: Case, client: Connection, filled_database: Connection
    ) -> None:
        self.look(case, client)
        for sql in case.change:
            filled_database.execute(sql)
        with without_validation():
            client.commit()
        assert query(filled_database, "SELECT 1 FROM plain WHERE x = 'done'") == [(1,)]


@pytest.mark.parametrize(
    ("sql", "change"),
    [
        ("SELECT b FROM t ORDER BY b LIMIT 2", "UPDATE t SET b = 'yy' WHERE id = 3"),
        ("SELECT b, a FROM t ORDER BY a DESC LIMIT 1", "UPDATE t SET b = 'w', a = 15 WHERE id = 2"),
        ("SELECT 1 FROM t WHERE a > 5 LIMIT 1", "DELETE FROM t WHERE id = 1"),
        ("SELECT b FROM t ORDER BY random()", "UPDATE t SET a = 15 WHERE id = 2"),
        ("SELECT max(a) FROM t", "UPDATE t SET a = 15 WHERE id = 2"),
        ("SELECT max(a) FROM t", "INSERT INTO t VALUES (9, 30, 'another')"),
    ],
)
def test_unobserved_change_does_not_conflict(
    sql: str, change: str, client: Connection, filled_database: Connection
) -> None:
    query(client, sql)
    client.execute("INSERT INTO plain VALUES ('done', 1)")
    filled_database.execute(change)
    client.commit()


@pytest.fixture
def only_versions(fake_clock: FakeClock) -> None:
    """Rely on versions only. Rechecking the reads would hide a missing conflict range."""
    fake_clock.be_fast()


@pytest.mark.usefixtures("only_versions")
@pytest.mark.parametrize(
    ("sql", "value"),
    [
        ("SELECT x FROM odd WHERE n = ?", math.inf),
        ("SELECT x FROM odd WHERE s = ? AND date('now') > ''", "x'00'"),
        ("SELECT x FROM odd LEFT JOIN t ON t.id = odd.n WHERE odd.id = ?", 5),
    ],
)
def test_values_that_json_cannot_carry(
    sql: str, value: object, client: Connection, other: Connection
) -> None:
    other.execute("CREATE TABLE odd (id INTEGER PRIMARY KEY, n INT UNIQUE, s TEXT UNIQUE, x)")
    other.execute("INSERT INTO odd VALUES (5, ?, ?, 0)", (math.inf, "x'00'"))
    assert query(client, sql, value) == [(0,)]
    client.execute("INSERT INTO plain VALUES (1, 1)")
    other.execute("UPDATE odd SET x = 1 WHERE id = 5")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("only_versions")
@pytest.mark.parametrize("value", ["'c'", "lower('C')"], ids=["constant", "computed"])
def test_success_of_rolled_back_update_is_validated(
    value: str, client: Connection, filled_database: Connection
) -> None:
    client.execute("SAVEPOINT s")
    client.execute(f"UPDATE u SET name = {value} WHERE id = 1")
    client.execute("ROLLBACK TO s")
    client.execute("INSERT INTO plain VALUES ('the name is free', 1)")
    filled_database.execute("UPDATE u SET name = 'c' WHERE id = 2")
    with pytest.raises(SerializationError):
        client.commit()


def test_a_query_without_tables_has_nothing_to_lock(client: Connection) -> None:
    assert query(client, "SELECT 1 FOR UPDATE") == [(1,)]


def test_trigger_reads_are_validated_once_observed(client: Connection, other: Connection) -> None:
    """The INSERT's row count is certain, but the rows that its trigger wrote are not."""
    other.execute("INSERT INTO k VALUES ('a', 1)")
    other.execute(
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO plain SELECT new.id, value FROM k; END"
    )
    client.execute("INSERT INTO t(a) VALUES (1)")
    assert query(client, "SELECT y FROM plain") == [(1,)]
    other.execute("UPDATE k SET value = 2")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize(
    "insert", ["INSERT INTO k VALUES (1, 1)", "INSERT INTO t VALUES (1, 1, '')"]
)
def test_success_of_rolled_back_insert_is_validated(
    client: Connection, other: Connection, insert: str
) -> None:
    client.execute("SAVEPOINT s")
    client.execute(insert)
    client.execute("ROLLBACK TO s")
    client.execute("INSERT INTO plain VALUES ('the key was free', 1)")
    other.execute(insert)
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("fake_clock")
@nodes_only  # counts requests
def test_a_read_by_key_and_the_clock_are_one_statement(
    client: Connection, other: Connection
) -> None:
    other.execute("INSERT INTO t VALUES (1, 2, 'x')")
    sql = "SELECT a, b, id FROM t WHERE id = ?"  # selecting fewer columns would also fetch the row
    query(other, sql, 1)
    sent = count_requests(client)
    assert [query(client, sql, key) for key in (1, 2)] == [[(2, "x", 1)], []]
    assert [len(json.loads(request.body or b"")) for request in sent.requests] == [1, 1]


def test_random_values_in_query_do_not_conflict(client: Connection, fake_clock: FakeClock) -> None:
    fake_clock.be_slow()
    query(client, "SELECT key, random() FROM k UNION ALL SELECT 'a', random()")
    client.execute("INSERT INTO plain VALUES ('done', 1)")
    client.commit()
