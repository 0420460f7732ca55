"""Splitting a write into a query and a constant write does not change its effect."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any

import apsw
import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._client_objects.split_executor import write_split
from pyrqlite._database.prepare import adapt_parameters
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.execute import execute_with_state
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transport.sans_io import Flow
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only

io_mode = sync_only

pytestmark = pytest.mark.filterwarnings("ignore:a write uses the rowid")

SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b TEXT COLLATE NOCASE, u INT UNIQUE, v);
CREATE TABLE pair (x TEXT COLLATE NOCASE, y INT, n REAL, PRIMARY KEY (x, y)) WITHOUT ROWID;
CREATE TABLE loose (name TEXT PRIMARY KEY, n);
CREATE TABLE plain (x, y);
CREATE TABLE audit (what);
CREATE TRIGGER noted AFTER UPDATE OF b ON t BEGIN INSERT INTO audit VALUES (new.id); END;
CREATE TRIGGER others AFTER UPDATE OF n ON loose BEGIN UPDATE loose SET name = name || '!' WHERE n = 9; END;
INSERT INTO t VALUES (1, 3, 'a', 10, 1.0), (2, 1, 'B', 20, '1'), (4, 2, 'c', 30, x'31'),
  (7, 1, NULL, 40, 'x''31''');
INSERT INTO pair VALUES ('a', 1, 1), ('A', 2, 2.5), ('b', 1, 9e999);
INSERT INTO loose VALUES ('a', 1), (NULL, 2), (NULL, 3);
INSERT INTO plain VALUES (1, 'a'), (1, 'a'), (2, 'b');
"""
TABLES = ("t", "pair", "loose", "plain", "audit")
MANY = "WITH RECURSIVE n(i) AS (VALUES (100) UNION ALL SELECT i + 1 FROM n WHERE i < 9000)"


@pytest.fixture
def schema_script() -> str:
    return SCHEMA


def split(
    connection: Connection,
    sql: str,
    *rows: Any,
    after_query: Callable[[], object] = lambda: None,
    options: CallOptions = CallOptions(),  # noqa: B008
) -> CursorResult:
    session, statement = connection._session, parse(sql)

    def run(half: Statement, values: ParameterSets) -> Flow[CursorResult]:
        outcome = yield from execute_with_state(session, half, values, options)
        if not half.is_dml:
            after_query()
        return outcome

    given = [adapt_parameters(statement, row) for row in rows or [()]]
    return connection._run(write_split(session, statement, given, options, run))


def contents(connection: Any) -> str:
    return repr(
        [list(map(tuple, connection.execute(f"SELECT * FROM {table}"))) for table in TABLES]
    )


WRITES: Sequence[tuple[str, Any]] = [
    ("UPDATE t SET a = a + ?, b = upper(b) WHERE a < ?", (5, 3)),
    ("UPDATE t SET b = v, v = b, a = -1", ()),
    ("UPDATE t SET v = json_object('a', v) WHERE id = 2 RETURNING v", ()),
    ("UPDATE t AS o SET (a, b) = (o.u, :b) WHERE o.id > :n RETURNING id, a + :n", {"b": 1, "n": 1}),
    ("UPDATE t SET (a, v) = (SELECT y, n FROM pair WHERE x = t.b ORDER BY y DESC)", ()),
    ("UPDATE t SET a = p.y, v = n FROM pair AS p WHERE p.x = t.b AND y = ?2 + ?1", (0, 1)),
    ("UPDATE t SET a = 0 FROM pair JOIN plain USING (y) WHERE 0 RETURNING *", ()),
    ("UPDATE t SET a = 0 FROM plain WHERE x = id RETURNING id", ()),
    ("UPDATE OR IGNORE t SET u = u + 10", ()),
    ("UPDATE OR REPLACE t SET u = 40 WHERE abs(a) = 3", ()),
    ("UPDATE t SET u = u + 10", ()),
    ("UPDATE t SET id = id + 10 WHERE b IS NOT NULL", ()),
    ("UPDATE t SET a = (SELECT max(a) FROM t) + 1 WHERE u = 20", ()),
    ("UPDATE t SET a = (SELECT count(u) FROM t AS o WHERE o.id < t.id)", ()),
    ("WITH t AS (SELECT 2 AS k) UPDATE t SET a = abs(-9) WHERE id IN t", ()),
    ("WITH w AS (SELECT ? AS k) DELETE FROM t WHERE id IN w RETURNING (SELECT k FROM w) AS k", (2,)),
    ("UPDATE main.pair SET n = n * 2, y = y + 5", ()),
    ("UPDATE pair SET n = 0 WHERE y = 1", ()),
    ("UPDATE loose SET name = 'n' || n", ()),
    ("UPDATE plain SET y = y || x", ()),
    ("DELETE FROM t WHERE a = (SELECT min(a) FROM t) RETURNING b", ()),
    ("DELETE FROM pair WHERE x = 'a'", ()),
    ("DELETE FROM loose WHERE n > 2", ()),
    ("DELETE FROM plain", ()),
    ("DELETE FROM t WHERE 0 RETURNING a AS gone", ()),
    ("INSERT INTO t (id, v) VALUES (abs(?), typeof(?)), (9, ?) -- why", (-8, 1.5, b"")),
    ("INSERT INTO t (id, v) SELECT id + 10, v FROM t ORDER BY id RETURNING id, typeof(v)", ()),
    ("INSERT INTO t (id, a) SELECT y, 1 FROM pair WHERE ? ON CONFLICT DO UPDATE SET a = a + ?", (1, 7)),
    ("WITH a AS (SELECT 1) REPLACE INTO plain WITH b AS (SELECT 2) SELECT * FROM a, b", ()),
    ("INSERT INTO t SELECT * FROM t", ()),
    ("INSERT INTO t SELECT * FROM t WHERE 0 RETURNING id", ()),
    ("INSERT INTO t SELECT * FROM plain WHERE 0", ()),
]  # fmt: skip


def sqlite_result(oracle: apsw.Connection, sql: str, values: Any) -> object:
    names: list[str] = []
    cursor = oracle.cursor()
    cursor.exec_trace = lambda own, *_: not names.extend(e[0] for e in own.get_description())  # type: ignore[func-returns-value]
    try:
        rows = cursor.execute(sql, values).fetchall()
    except apsw.Error as error:
        return str(error)
    return names, rows, oracle.changes()


@pytest.mark.parametrize("level", ["SERIALIZABLE", pytest.param(None, marks=pytest.mark.slow)])
def test_each_form_matches_sqlite(connect: Connect, level: str | None) -> None:
    connection, admin = connect(isolation_level=level), connect(autocommit=True)
    for sql, values in WRITES:
        oracle = apsw.Connection(":memory:")
        oracle.execute(SCHEMA)
        observed: object
        try:
            outcome = split(connection, sql, values)
            observed = (
                [name for name, _ in outcome.columns or ()],
                list(outcome.rows),
                outcome.rowcount,
            )
        except pyrqlite.DatabaseError as error:
            observed = str(error)
        assert observed == sqlite_result(oracle, sql, values), sql
        assert contents(connection) == contents(oracle), sql
        connection.rollback()
        if level is None:
            admin.executescript("".join(f"DROP TABLE {table};" for table in TABLES) + SCHEMA)


@pytest.mark.slow
def test_more_values_than_one_statement_takes(connect: Connect) -> None:
    connection = connect(autocommit=True)
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        for sql in (
            f"{MANY} INSERT INTO t SELECT i, i % 7, 'é' || i, i, iif(i % 2, i / 3.0, x'00') FROM n",
            f"{MANY} INSERT INTO pair SELECT 'k' || i, i, 0 FROM n WHERE true ON CONFLICT DO NOTHING",
            "UPDATE t SET v = b, b = typeof(v), a = a * 2, u = -u WHERE id >= 100",
            "DELETE FROM t WHERE id % 3 = 0",
            "DELETE FROM pair WHERE y % 3 = 0",
        ):
            oracle.execute(sql)
            assert (split(connection, sql).rowcount,) == oracle.execute(
                "SELECT changes()"
            ).fetchone()
            assert contents(connection) == contents(oracle)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET a = (SELECT sum(a) FROM t AS o WHERE o.id < t.id)",
        "UPDATE t SET b = (SELECT count(*) FROM audit WHERE what < t.id)",
        "UPDATE loose SET n = length(name)",
        "UPDATE OR REPLACE t SET id = id + 1",
        "UPDATE t SET a = max(a)",
        "UPDATE t SET v = json_array(a) RETURNING json_array(v)",
    ],
)
def test_a_write_is_not_split_if_that_may_change_its_effect(connect: Connect, sql: str) -> None:
    connection = connect(autocommit=True)
    before = contents(connection)
    with pytest.raises(NeedsServer):
        split(connection, sql)
    assert contents(connection) == before
    assert not connection.in_transaction


def test_write_reading_own_changes_through_temp_view_is_rejected(connect: Connect) -> None:
    connection = connect(autocommit=True)
    connection.execute("CREATE TEMP VIEW seen AS SELECT id, a FROM t")
    before = contents(connection)
    with pytest.raises(pyrqlite.NotSupportedError, match="own changes"):
        connection.execute("UPDATE t SET a = (SELECT sum(a) FROM seen WHERE seen.id < t.id)")
    assert contents(connection) == before


def test_executemany_is_sequential_and_atomic(connect: Connect) -> None:
    connection = connect()
    sql = "UPDATE t SET u = u + ? WHERE id = 1"
    assert split(connection, sql, (1,), (2,)).rowcount == 2
    with pytest.raises(pyrqlite.IntegrityError):
        split(connection, sql, (3,), (4,))
    connection.commit()
    assert query(connection, "SELECT u FROM t WHERE id = 1") == [(13,)]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_the_commit_validates_the_query(connect: Connect, level: str) -> None:
    connection, other = connect(isolation_level=level), connect(autocommit=True)
    split(connection, "UPDATE t SET a = a + 1 WHERE u = 10")
    other.execute("UPDATE t SET a = 50 WHERE id = 1")
    with pytest.raises(pyrqlite.SerializationError):
        connection.commit()


def test_autocommit_split_write_retries_then_locks(connect: Connect) -> None:
    connection, other = connect(autocommit=True), connect(autocommit=True, lock_timeout=0.01)
    added = []

    def disturb() -> None:
        try:
            added.append(other.execute("UPDATE t SET a = a + 100 WHERE id = 1").rowcount)
        except pyrqlite.OperationalError as error:
            assert "locked" in str(error)  # noqa: PT017

    split(connection, "UPDATE t SET a = a + 1 WHERE u = 10", after_query=disturb)
    assert query(connection, "SELECT a, total_changes() FROM t WHERE id = 1") == [(204, 1)]


def test_sqlite3_mode_locks_before_the_query(connect: Connect) -> None:
    connection, other = connect(isolation_level=""), connect(autocommit=True, lock_timeout=0.01)

    def write() -> None:
        with pytest.raises(pyrqlite.OperationalError, match="locked"):
            other.execute("DELETE FROM t")

    assert split(connection, "UPDATE t SET a = a + 1", after_query=write).rowcount == 4
    assert connection.in_transaction


def test_split_write_cannot_be_queued(connect: Connect) -> None:
    with pytest.raises(pyrqlite.NotSupportedError, match="queue"):
        split(connect(autocommit=True), "DELETE FROM t", options=CallOptions(queue=True))
