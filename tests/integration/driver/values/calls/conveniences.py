"""Calls that use named rows, factories, scripts and module attributes."""

import datetime
import sqlite3
from typing import Any

from .model import Observed, differs, error_of, names, same


@same
def rows_with_names(module: Any, connection: Any) -> Observed:
    connection.row_factory = module.Row
    row = connection.execute("SELECT 1 AS a, 'x' AS B, NULL AS \"c d\", 2 AS a").fetchone()
    equal = connection.execute("SELECT 1 AS a, 'x' AS B, NULL AS \"c d\", 2 AS a").fetchone()
    other = connection.execute("SELECT 1 AS a, 'x' AS other, NULL AS \"c d\", 2 AS a").fetchone()
    yield row.keys()
    yield (row["a"], row["A"], row["b"], row["c D"])
    yield (row[0], row[-1], row[1:3], row[::-1])
    yield (len(row), list(row), tuple(row), dict(zip(row.keys(), row, strict=True)))
    yield (row == equal, row != equal, row == other, hash(row) == hash(equal))
    yield error_of(lambda: row["nope"])
    yield error_of(lambda: row[9])
    yield error_of(lambda: row[-9])
    yield error_of(lambda: row.__setitem__(0, 1))
    yield "x" in row
    yield type(row[0:2]).__name__


@same
def row_factories(module: Any, connection: Any) -> Observed:
    cursor = connection.cursor()
    cursor.row_factory = lambda made_by, row: (made_by == cursor, names(made_by), row)
    yield cursor.execute("SELECT 1 AS a UNION ALL SELECT 2").fetchall()
    yield connection.cursor().execute("SELECT 1").fetchone()
    connection.row_factory = lambda made_by, row: row[0]
    two = "SELECT NULL UNION ALL SELECT 1 UNION ALL SELECT NULL"
    yield list(connection.execute(two))
    yield connection.execute(two).fetchall()
    yield connection.execute(two).fetchmany(2)
    yield connection.cursor().execute("SELECT 5").fetchone()
    cursor.row_factory = None
    yield cursor.execute("SELECT 6").fetchone()


@same
def scripts(module: Any, connection: Any) -> Observed:
    connection.executescript(
        """
        -- a comment; with a semicolon
        CREATE TABLE a (x); /* another; */ INSERT INTO a VALUES ('semi;colon');
        CREATE TRIGGER g AFTER INSERT ON a WHEN new.x = 1 BEGIN
            INSERT INTO a VALUES (CASE WHEN 1 THEN 'case' END); DELETE FROM a WHERE 0;
        END;
        INSERT INTO a VALUES (1);
        """
    )
    yield connection.execute("SELECT x FROM a").fetchall()
    yield error_of(connection.executescript, "SELECT * FROM nope") != "no error"
    yield error_of(connection.executescript, "INSERT INTO a VALUES (2); NONSENSE") != "no error"
    yield error_of(connection.executescript, "")
    yield error_of(connection.executescript, "SELECT 1; SELECT 2")
    yield error_of(connection.executescript, "BEGIN; INSERT INTO a VALUES (3); COMMIT")
    yield connection.execute("SELECT count(*) FROM a WHERE x = 3").fetchall()


@differs("a script is atomic; sqlite3 keeps the statements before the failure", {0: []})
def script_that_fails(module: Any, connection: Any) -> Observed:
    connection.execute("CREATE TABLE a (x)")
    error_of(connection.executescript, "INSERT INTO a VALUES (1); INSERT INTO nope VALUES (2)")
    return [connection.execute("SELECT x FROM a").fetchall()]


@same
def as_a_context(module: Any, connection: Any) -> Observed:
    connection.execute("CREATE TABLE x (a)")
    with connection as entered:
        connection.execute("INSERT INTO x VALUES (1)")
    yield from [entered is connection, connection.execute("SELECT a FROM x").fetchall()]

    def fail() -> None:
        with connection:
            raise KeyError

    yield error_of(fail)
    yield connection.execute("SELECT a FROM x").fetchall()


@same
def module_interface(module: Any, connection: Any) -> Observed:
    wanted = """
        apilevel paramstyle threadsafety connect Connection Cursor Row
        Binary Date Time Timestamp DateFromTicks TimeFromTicks TimestampFromTicks
        PARSE_DECLTYPES PARSE_COLNAMES PrepareProtocol
        register_adapter register_converter adapters converters
    """
    errors = ["Warning", *(name for name in dir(sqlite3) if name.endswith("Error"))]
    yield [name for name in [*wanted.split(), *errors] if not hasattr(module, name)]
    yield module.apilevel
    yield module.paramstyle
    yield module.Date(2024, 1, 2)
    yield module.DateFromTicks(0) == datetime.date.fromtimestamp(0)
    yield module.TimestampFromTicks(5) == datetime.datetime.fromtimestamp(5)
    yield module.TimeFromTicks(5) == datetime.datetime.fromtimestamp(5).time()
    yield [getattr(connection, name) is getattr(module, name) for name in errors]
    yield [issubclass(getattr(module, name), getattr(sqlite3, name)) for name in errors]
