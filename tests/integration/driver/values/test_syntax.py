"""Unusual syntax produces SQLite's result, regardless of how rqlite's own parser treats it."""

import json
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any
from urllib.request import urlopen

import apsw
import pytest

import pyrqlite.sqlite3
from pyrqlite import NotSupportedError, ProgrammingError
from tests.support.clients import Connect
from tests.support.servers import RunningServer

both_modes = pytest.mark.parametrize(
    "begin", ["SELECT 1", "BEGIN"], ids=["autocommit", "transaction"]
)


@pytest.fixture
def pair(server: RunningServer) -> Iterator[list[Any]]:
    """A SQLite and a driver connection. A converter reveals columns with the declared type `tag`."""
    modules: list[Any] = [sqlite3, pyrqlite.sqlite3]
    options: dict[str, Any] = {"detect_types": sqlite3.PARSE_DECLTYPES, "isolation_level": None}
    for module in modules:
        module.register_converter("tag", bytearray)
    with (
        closing(sqlite3.connect(":memory:", **options)) as oracle,
        closing(pyrqlite.sqlite3.connect(server.url, **options)) as driver,
    ):
        yield [oracle, driver]
        assert driver.in_transaction == oracle.in_transaction
        driver.rollback()


def result_of(connection: Any, sql: str) -> str:
    cursor = connection.execute(sql)
    return repr(([column[0] for column in cursor.description or ()], cursor.fetchall()))


def compare(pair: list[Any], statements: Iterable[str]) -> None:
    oracle, driver = pair
    for sql in statements:
        assert result_of(driver, sql) == result_of(oracle, sql), sql


def run_elsewhere(server: RunningServer, sql: str) -> None:
    """Run a statement as another client, without the driver's knowledge."""
    with urlopen(f"{server.url}/db/execute", json.dumps([sql]).encode()) as response:
        assert b"error" not in response.read()


SHAPES = [
    "REPLACE INTO t (id, a, K) VALUES (1, 'x', 'y')",
    "SELECT a, K FROM t",
    "SELECT K FROM t WHERE id = 1",
    "SELECT K AS z FROM t",
    "SELECT K z FROM t",
    "SELECT a K FROM t",
    "SELECT t.K FROM t",
    "SELECT K.a FROM t K",
    "WITH K AS (SELECT a FROM t) SELECT * FROM K",
    "UPDATE t SET a = 'x', K = 'z' WHERE id = 1",
    "SELECT * FROM t WHERE K = 'z'",
    "SAVEPOINT K",
    "DELETE FROM t WHERE K = 'q'",
    "UPDATE t SET K = K || 'w' WHERE K = 'z' AND id = 1",
    "SELECT K FROM t ORDER BY K",
    "RELEASE K",
    "DELETE FROM t RETURNING K || '' AS K",
]
NAMES = [
    # The three omitted keywords read the clock when used alone.
    *sorted(word.lower() for word in apsw.keywords if not word.startswith("CURRENT_")),
    *("true", "false", "is_returning", "credit_limit", "union_id", "on_conflict", "autoincrement_id"),
    *("current_timestamp_utc", "check_in", "to_explain", '"returning "', "[order by]", "`limit`"),
]  # fmt: skip


@pytest.mark.slow
def test_keywords_as_names(pair: list[Any]) -> None:
    oracle, driver = pair
    oracle.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a tag)")
    names = [name for name in NAMES if is_valid(oracle, f"CREATE TABLE u (a, {name} tag NULL)")]
    assert len(names) > 90
    for name in names:
        oracle.execute(f"ALTER TABLE t ADD COLUMN {name} tag")
    driver.execute(oracle.execute("SELECT sql FROM sqlite_master").fetchone()[0])
    statements = (shape.replace("K", name) for name in names for shape in SHAPES)
    compare(pair, (sql for sql in statements if is_valid(oracle, sql)))


def is_valid(oracle: sqlite3.Connection, sql: str) -> bool:
    try:
        oracle.execute(f"EXPLAIN {sql}").fetchall()
    except sqlite3.OperationalError:
        return False
    return True


TABLE = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b)",
    "INSERT INTO t VALUES (1, 1, x'ff'), (2, 2, 1.0), (3, 3, '2026-01-02')",
]


@both_modes
def test_returning(pair: list[Any], begin: str) -> None:
    writes = [
        "UPDATE [t] SET [a] = 7 WHERE `id` = 1 RETURNING [b] AS b",
        "INSERT INTO t VALUES (4, 2, 0) ON CONFLICT (a) DO UPDATE SET b = 2.0 ON CONFLICT DO NOTHING RETURNING *",
        "UPDATE t SET b = b WHERE (id, a) IN (VALUES (1, 7), (2, 2)) RETURNING\nb",
        "UPDATE t SET b = a IS NOT DISTINCT FROM 3 WHERE id = 3 RETURNING(b + 1), b 'text'",
        "UPDATE t SET b = b WHERE a BETWEEN 1 AND 2 OR a = 7 returning/**/id, (SELECT 0.1 + 0.2)",
        "WITH n AS NOT MATERIALIZED (SELECT 9) INSERT INTO main.t SELECT *, 9, ';' FROM n RETURNING b",
        f"UPDATE t SET b = '{'long' * 30_000}' WHERE id = 9 RETURNING length(b)",
        "DELETE FROM t WHERE id = 9 RETURNING id",
        "DELETE FROM t WHERE 0 RETURNING *",
    ]
    compare(pair, [*TABLE, begin, *writes])
    for connection in pair:
        connection.commit()
    compare(pair, ["SELECT * FROM t"])


@both_modes
@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
@pytest.mark.parametrize("first", ["UPDATE t SET b = 1", "UPDATE t SET b = 1 RETURNING b"])
def test_server_rewrites_nothing(pair: list[Any], begin: str, first: str) -> None:
    """If rqlite replaced a call, it would regenerate the SQL and change these statements' meaning."""
    day = "date('2026-01-02')"
    statements = [
        f"UPDATE t SET b = {day} RETURNING b",
        f"INSERT INTO t SELECT id + 10, a + 10, {day} FROM t ORDER BY id LIMIT 1, 2",
        f"INSERT INTO t SELECT 20, 20, count({day}) FROM t RIGHT JOIN (SELECT 1) ON 0 RETURNING b",
        f"UPDATE t SET b = {day} || - -1 WHERE id = 1",
        "CREATE TABLE u (k INTEGER PRIMARY KEY, r INT DEFAULT (random())) STRICT",
        "CREATE TABLE w (k INTEGER PRIMARY KEY, r INT DEFAULT (random())) WITHOUT ROWID",
        "CREATE VIEW v AS SELECT id, typeof(random()) FROM t ORDER BY id LIMIT 1, 2",
    ]
    reads = [
        "SELECT * FROM t",
        "SELECT * FROM v",
        "SELECT *, typeof(random()) FROM t ORDER BY id LIMIT 1, 2",
        "SELECT sql FROM sqlite_master WHERE name IN ('u', 'v', 'w') ORDER BY name",
    ]
    compare(pair, [*TABLE, begin, first, *statements, *reads])
    for connection in pair:
        connection.commit()
    compare(pair, reads)


@both_modes
def test_returning_of_a_table_that_another_program_has_just_created(
    server: RunningServer, connect_autocommit: Connect, begin: str
) -> None:
    connection = connect_autocommit(server.url)
    sql, row = "INSERT INTO t VALUES (?, ?, ?) RETURNING *", ("2026-01-02", 1.0, b"\xff")
    with pytest.raises(ProgrammingError, match="no such table: t"):
        connection.execute(sql, row)
    run_elsewhere(server, "CREATE TABLE t (d DATE, r, b)")
    connection.execute(begin)
    assert repr(connection.execute(sql, row).fetchall()) == repr([row])
    connection.commit()
    assert connection.execute("SELECT * FROM t").fetchall() == [row]


def test_returning_is_frozen(server: RunningServer, connect_autocommit: Connect) -> None:
    connection = connect_autocommit(server.url, clock=lambda: 0)
    connection.execute("CREATE TABLE t (d)")
    cursor = connection.execute("INSERT INTO t VALUES (date('now')) RETURNING d")
    assert cursor.fetchall() == [("1970-01-01",)]


@both_modes
def test_syntax_that_the_grammar_does_not_know(
    server: RunningServer, connect_autocommit: Connect, begin: str
) -> None:
    connection, deep = connect_autocommit(server.url), f"{'(' * 600}b{')' * 600}"
    for sql in [*TABLE, begin]:
        connection.execute(sql)
    for sql in ["DELETE FROM t RETURNING a b c", "SELECT a b c FROM t"]:
        with pytest.raises(ProgrammingError, match='near "c": syntax error'):
            connection.execute(sql)
    with pytest.raises(NotSupportedError):
        connection.execute(f"DELETE FROM t RETURNING {deep}")
    rows = connection.execute(f"SELECT {deep} FROM t ORDER BY id LIMIT 2").fetchall()
    assert repr(rows) == repr([(b"\xff",), (1.0,)])


@both_modes
def test_rows_and_rowids_of_unknown_syntax(
    server: RunningServer, connect_autocommit: Connect, begin: str
) -> None:
    connection, one = connect_autocommit(server.url), f"{'(' * 600}1{')' * 600}"
    with closing(apsw.Connection(":memory:")) as oracle:
        for sql in [
            *TABLE,
            "CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID",
            begin,
            f"WITH w(a) AS (SELECT {one}) SELECT a FROM w UNION ALL SELECT 2.0",
            f"WITH w(a) AS (VALUES ({one})) SELECT a FROM w",
            f"SELECT b FROM t WHERE id IN (SELECT {one} UNION SELECT 2) ORDER BY -id",
            f"WITH w AS (SELECT {one}) REPLACE INTO main.t (id) VALUES (7)",
            "SELECT last_insert_rowid()",
            f"INSERT INTO t (b) VALUES ({one})",
            f"INSERT INTO keyed VALUES ({one})",
            "SELECT last_insert_rowid() = max(id) FROM t",
        ]:
            cursor = connection.execute(sql)
            rows = cursor.fetchall() if cursor.description else []
            assert repr(rows) == repr(oracle.execute(sql).fetchall())
    connection.commit()


def test_random_values_in_table_copy_of_unknown_syntax_are_refused(
    server: RunningServer, connect_autocommit: Connect
) -> None:
    """Each node would store a different value."""
    connection = connect_autocommit(server.url)
    one = f"{'(' * 600}1{')' * 600}"

    with pytest.raises(NotSupportedError, match="cannot parse the statement"):
        connection.execute(f"CREATE TABLE copied AS SELECT random() AS a, {one} AS b")

    assert connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'copied'").fetchall() == []
