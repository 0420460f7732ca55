"""Calls that raise errors."""

import sqlite3
from typing import Any

from .model import TABLE, Observed, differs, error_of, errors_of, names, same

STATEMENTS_THAT_FAIL = r"""
SELECT * FROM nope
SELECT nope FROM t
SELECT nope(1)
SELECT
SELEC 1
SELECT 1 +
INSERT INTO t VALUES (1)
INSERT INTO t(nope) VALUES (1)
CREATE TABLE t (a)
DROP TABLE nope
SELECT 'open
SELECT (1
SELECT 1)
SELECT abs(1, 2)
SELECT (SELECT 1, 2)
SELECT sum(id) FROM t WHERE sum(id)
SELECT id FROM t, t AS u
SELECT 1 UNION SELECT 1, 2
UPDATE t SET nope = 1
DELETE FROM nope
SELECT * FROM t ORDER BY 9
ALTER TABLE nope ADD COLUMN x
DROP INDEX nope
SELECT 1 COLLATE nope
CREATE VIEW v AS SELECT
INSERT INTO t DEFAULT
VALUES (1), (1, 2)
SELECT ?1 FROM
PRAGMA table_info(
x
SELECT [a
SELECT "a
SELECT `a
SELECT @
SELECT #1
SELECT 1x
SELECT 0x
SELECT x'0'
""".strip().splitlines()


@differs(
    "collations and parameter counts are checked before SQLite parses the statement",
    {23: "OperationalError", 27: "ProgrammingError", 34: "ProgrammingError"},
)
def faults(module: Any, connection: Any) -> Observed:
    connection.execute(TABLE)
    return errors_of(connection, STATEMENTS_THAT_FAIL)


@same
def broken_constraints(module: Any, connection: Any) -> Observed:
    connection.executescript(
        "CREATE TABLE k (id INTEGER PRIMARY KEY, u UNIQUE, n NOT NULL, c CHECK (c > 0));"
        "INSERT INTO k VALUES (1, 1, 1, 1); CREATE TABLE s (i INTEGER) STRICT"
    )
    statements = [
        "INSERT INTO k VALUES (1, 2, 2, 2)",
        "INSERT INTO k VALUES (2, 1, 2, 2)",
        "INSERT INTO k VALUES (2, 2, NULL, 2)",
        "INSERT INTO k VALUES (2, 2, 2, 0)",
        "UPDATE k SET n = NULL",
        "INSERT INTO k(id) VALUES ('x')",
        "INSERT INTO s VALUES ('x')",
    ]
    return errors_of(connection, statements)


@same
def names_of_errors(module: Any, connection: Any) -> Observed:
    connection.executescript(
        "CREATE TABLE k (u UNIQUE, n NOT NULL, c CHECK (c > 0)); INSERT INTO k VALUES (1, 1, 1)"
    )
    for sql in (
        "INSERT INTO k VALUES (1, 2, 2)",
        "INSERT INTO k VALUES (2, NULL, 2)",
        "INSERT INTO k VALUES (2, 2, 0)",
        "SELECT * FROM nope",
    ):
        try:
            connection.execute(sql)
        except sqlite3.Error as error:
            yield error.sqlite_errorname, error.sqlite_errorcode, str(error)


@same
def raised_by_a_trigger(module: Any, connection: Any) -> Observed:
    connection.execute("CREATE TABLE k (a)")
    connection.execute(
        "CREATE TRIGGER g BEFORE INSERT ON k BEGIN SELECT RAISE(ABORT, 'not today'); END"
    )
    try:
        connection.execute("INSERT INTO k VALUES (1)")
    except sqlite3.Error as error:
        yield from [type(error).__name__, "not today" in str(error)]


@same
def failures_at_run_time(module: Any, connection: Any) -> Observed:
    statements = [
        "SELECT abs(-9223372036854775807 - 1)",
        "SELECT json('{')",
        "SELECT json_extract('{}', 'x')",
        "SELECT zeroblob(2000000000)",
        "SELECT CAST(x'ff' AS TEXT)",
    ]
    return errors_of(connection, statements)


@differs("a trailing empty statement does not count as a second statement", {6: "no error"})
def misuse(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    yield error_of(cursor.execute, 5)
    yield error_of(cursor.execute, b"SELECT 1")
    yield error_of(cursor.execute, None)
    yield error_of(cursor.execute)
    yield error_of(cursor.executescript, 5)
    yield error_of(cursor.execute, "SELECT 1; SELECT 2")
    yield error_of(cursor.execute, "SELECT 1;; ")
    yield error_of(cursor.execute, "SELECT 1; -- comment")
    yield error_of(cursor.execute, "")
    yield error_of(cursor.execute, "  -- nothing")
    yield error_of(cursor.execute, ";")
    yield names(cursor)
    yield error_of(cursor.execute, "SELECT '\ud800'")
    yield error_of(cursor.execute, "SELECT 1\0")
    cursor.close()
    yield from [error_of(cursor.execute, "SELECT 1"), error_of(cursor.close)]
    yield from [error_of(cursor.fetchone), error_of(cursor.fetchall), error_of(cursor.fetchmany)]


@same
def closed_connection(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    connection.close()
    yield error_of(connection.close)
    yield error_of(connection.cursor)
    yield error_of(connection.commit)
    yield error_of(connection.rollback)
    yield error_of(connection.execute, "SELECT 1")
    yield error_of(connection.executemany, "SELECT 1", [])
    yield error_of(connection.executescript, "SELECT 1")
    yield error_of(cursor.execute, "SELECT 1")
    yield error_of(cursor.executemany, "SELECT 1", [])
    yield error_of(cursor.executescript, "SELECT 1")
    yield error_of(lambda: connection.__enter__())


@differs("buffered rows remain available after the connection is closed", {0: "no error"})
def fetching_behind_a_closed_connection(module: Any, connection: Any) -> Observed:
    cursor = connection.execute("SELECT 1")
    connection.close()
    return [error_of(cursor.fetchone)]
