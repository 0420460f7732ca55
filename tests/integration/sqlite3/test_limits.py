"""`setlimit` and defensive mode restrict a connection as they do on a file."""

import sqlite3 as standard
from contextlib import closing
from operator import methodcaller
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.support.meter import measure
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

LONG = "é" * 600


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("name", "limit", "sql", "parameters"),
    [
        ("LENGTH", 1000, "INSERT INTO log VALUES (?)", [LONG]),
        ("LENGTH", 1000, "INSERT INTO log VALUES (:what)", {"what": LONG.encode()}),
        ("LENGTH", 1000, f"INSERT INTO log VALUES ('{LONG}')", []),
        ("LENGTH", 1000, "INSERT INTO customer (id, name) VALUES (?1, ?1)", [LONG[:300]]),
        ("LENGTH", 1000, "SELECT zeroblob(1001)", []),
        ("SQL_LENGTH", 200, f"SELECT '{LONG}'", []),
        ("VARIABLE_NUMBER", 2, "SELECT ?, ?, ?", [1, 2, 3]),
        ("VARIABLE_NUMBER", 50, f"DELETE FROM log WHERE what IN (?{', ?' * 99})", [1] * 100),
        ("VARIABLE_NUMBER", 50, f"INSERT INTO log VALUES (?){', (?)' * 99}", [1] * 100),
        ("COLUMN", 8, "SELECT * FROM sale, customer", []),
        ("COLUMN", 8, "CREATE TABLE wide (a, b, c, d, e, f, g, h, i)", []),
        ("COMPOUND_SELECT", 2, "SELECT 1 UNION SELECT 2 UNION SELECT 3", []),
        ("EXPR_DEPTH", 10, f"UPDATE log SET what = what{' + 1' * 10}", []),
        ("FUNCTION_ARG", 2, "SELECT max(1, 2, 3)", []),
        ("ATTACHED", 0, "ATTACH ':memory:' AS other", []),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_lowered_limit(
    compare: Compare, name: str, limit: int, sql: str, parameters: Any
) -> None:
    category = getattr(standard, f"SQLITE_LIMIT_{name}")
    compare(lambda connection: connection.setlimit(category, limit) > limit)
    compare(methodcaller("setlimit", category, -1))

    error, _ = compare(methodcaller("execute", sql, parameters))
    assert error in ("DataError", "OperationalError")
    compare(methodcaller("execute", "INSERT INTO log VALUES (?)", ["short"]))
    compare(methodcaller("execute", "SELECT what FROM log"))

    compare(methodcaller("setlimit", category, 2**31 - 1))
    compare(methodcaller("execute", sql, parameters))


@pytest.mark.main
@pytest.mark.parametrize("size", [100, 600])
def test_computed_values(compare: Compare, size: int) -> None:
    compare(methodcaller("create_function", "twice", 1, lambda text: text * 2))
    compare(methodcaller("execute", "CREATE TEMP TABLE draft (what)"))
    compare(lambda connection: connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000) > 0)

    for sql in (
        "SELECT length(hex(?)), json_array(json_array(1))",
        "SELECT length(group_concat(?)) FROM log",
        "SELECT length(twice(?))",
        "INSERT INTO log VALUES (?1 || '-' || ?1)",
        "INSERT INTO draft VALUES (hex(?))",
        "UPDATE customer SET secret = replace(?, 'x', 'yz') WHERE id = '9d'",
        "INSERT INTO log SELECT zeroblob(2 * length(?)) FROM sqlite_master LIMIT 1",
    ):
        compare(methodcaller("execute", sql, ["x" * size]))
    compare(methodcaller("executemany", "INSERT INTO log VALUES (hex(?))", [["x" * size]]))
    compare(methodcaller("executescript", f"INSERT INTO log VALUES (zeroblob({2 * size}))"))
    compare(methodcaller("execute", "SELECT length(what) FROM log"))


def test_a_length_limit_keeps_indexes_usable(compare: Compare) -> None:
    compare(methodcaller("execute", "CREATE UNIQUE INDEX once ON log (what || '!')"))
    compare(lambda connection: connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000) > 0)

    for sql in (
        "INSERT INTO log VALUES ('9d') ON CONFLICT (what || '!') DO UPDATE SET what = what || '?'",
        "SELECT what FROM log INDEXED BY once WHERE what || '!' > '' ORDER BY what || '!'",
        "SELECT what || '!' FROM log UNION SELECT 'a' ORDER BY what || '!'",
    ):
        assert compare(methodcaller("execute", sql))[0] != "OperationalError"


def test_executemany_checks_each_value(compare: Compare) -> None:
    compare(lambda connection: connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000) > 0)
    compare(methodcaller("executemany", "INSERT INTO log VALUES (?)", [[LONG]]))


def test_a_limit_of_the_server_is_refused(connection: sqlite3.Connection) -> None:
    connection.setlimit(standard.SQLITE_LIMIT_WORKER_THREADS, 4)
    for category in (
        standard.SQLITE_LIMIT_TRIGGER_DEPTH,
        standard.SQLITE_LIMIT_LIKE_PATTERN_LENGTH,
    ):
        with pytest.raises(sqlite3.NotSupportedError, match="cannot be lowered"):
            connection.setlimit(category, 5)


def test_defensive_mode(compare: Compare) -> None:
    defensive = 1010
    compare(methodcaller("setconfig", defensive, True))
    compare(methodcaller("getconfig", defensive))

    for sql in (
        "DELETE FROM search_content",
        "DROP TABLE search_data",
        "INSERT INTO customer (id, name) VALUES ('new', 'Eve')",
        "SELECT * FROM search",
    ):
        compare(methodcaller("execute", sql))
    compare(methodcaller("executescript", "UPDATE search_docsize SET sz = NULL"))


def test_unknown_limit(compare: Compare) -> None:
    assert compare(methodcaller("getlimit", 99))[0] == "ProgrammingError"


def test_defensive_mode_allows_other_tables(compare: Compare) -> None:
    compare(methodcaller("setconfig", standard.SQLITE_DBCONFIG_DEFENSIVE))

    assert compare(methodcaller("execute", "DROP TABLE IF EXISTS missing")) == ([], [])


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("restrict", "script"),
    [
        (
            methodcaller("setconfig", standard.SQLITE_DBCONFIG_DEFENSIVE),
            "CREATE VIRTUAL TABLE more USING fts5(text); DELETE FROM more_data",
        ),
        (
            methodcaller("setconfig", standard.SQLITE_DBCONFIG_DQS_DML, False),
            'ALTER TABLE empty RENAME COLUMN a TO b; INSERT INTO log SELECT "a" FROM empty',
        ),
        (
            methodcaller("setlimit", standard.SQLITE_LIMIT_LENGTH, 2000),
            "UPDATE empty SET a = a || a",
        ),
    ],
    ids=["defensive", "quotes", "length"],
)
def test_each_statement_of_a_script_is_checked(
    compare: Compare, restrict: Any, script: str
) -> None:
    compare(methodcaller("execute", "INSERT INTO empty VALUES (?)", [LONG]))
    compare(lambda connection: restrict(connection) and None)

    error, _ = compare(methodcaller("executescript", script))

    assert error in ("DataError", "OperationalError")
    compare(methodcaller("execute", "SELECT * FROM empty, log ORDER BY what"))


def test_script_cannot_return_too_long_a_value(compare: Compare) -> None:
    compare(methodcaller("execute", "INSERT INTO empty VALUES (?)", [LONG]))
    compare(lambda connection: connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000) > 0)

    assert compare(methodcaller("executescript", "DELETE FROM empty RETURNING a"))[0] == "DataError"


def test_compared_values_are_checked_unless_they_may_match_an_index(compare: Compare) -> None:
    index = "CREATE UNIQUE INDEX once ON log (what) WHERE length(what || '!')"
    compare(methodcaller("execute", index))
    compare(lambda connection: connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000) > 0)

    upsert = "INSERT INTO log VALUES ('9d') ON CONFLICT (what) WHERE length(what || '!') DO NOTHING"
    assert compare(methodcaller("execute", upsert)) == ([], [])

    for suffix, values in [("?", ["x" * 999]), (f"(SELECT '{'x' * 999}')", [])]:
        sql = f"SELECT count(*) FROM log WHERE what || {suffix} = 'a'"
        assert compare(methodcaller("execute", sql, values))[0] == "DataError"


def test_a_long_concatenation_is_checked_once(connection: sqlite3.Connection) -> None:
    connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000)
    sql = f"SELECT {' || '.join(['what'] * 100)} AS whole FROM log WHERE 0"

    cost = measure(lambda: connection.execute(sql))

    assert 0 < cost.bytes < 20 * len(sql)


def test_a_write_skips_locked_rows_under_a_length_limit(
    connection: sqlite3.Connection, server: RunningServer
) -> None:
    connection.isolation_level = None
    connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000)
    free = "SELECT id FROM customer ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    sql = f"UPDATE customer SET secret = id || '!' WHERE id IN ({free}) RETURNING secret"

    with closing(pyrqlite.connect(server.url)) as holder:
        holder.execute("SELECT id FROM customer WHERE id = '02bc' FOR UPDATE")
        assert connection.execute(sql).fetchall() == [("6f1e!",)]
        holder.rollback()


def test_option_that_only_tunes_a_file_is_remembered(compare: Compare) -> None:
    for enable in (True, False):
        compare(methodcaller("setconfig", standard.SQLITE_DBCONFIG_ENABLE_QPSG, enable))
        assert compare(methodcaller("getconfig", standard.SQLITE_DBCONFIG_ENABLE_QPSG)) is enable
