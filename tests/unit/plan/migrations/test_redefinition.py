"""The statements of a redefinition, including the server's comparison, run on plain SQLite."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from pyrqlite._plan.migrations.redefinition import Redefinition

REDEFINE = Redefinition("t", "scratch").sql()
# The stored definition and the scratch table's, as a client with a bug might pair them.
MISMATCHES = {
    "column order": ("(a TEXT, b TEXT)", "(b TEXT, a TEXT)"),
    "column name": ("(a TEXT)", "(b TEXT)"),
    "missing column": ("(a, b)", "(a)"),
    "extra column": ("(a)", "(a, b)"),
    "text to integer": ("(a TEXT)", "(a INT)"),
    "integer to real": ("(a INT)", "(a REAL)"),
    "real to numeric": ("(a DOUBLE)", "(a DECIMAL)"),
    "no type to numeric": ("(a)", "(a DATE)"),
    "a type that contains INT": ("(a FLOAT)", "(a FLOATING POINT)"),
    "changed default": ("(a DEFAULT 1)", "(a DEFAULT 2)"),
    "removed default": ("(a DEFAULT 'x')", "(a)"),
    "new default": ("(a)", "(a DEFAULT 'x')"),
    "other primary key": ("(a INTEGER PRIMARY KEY, b INTEGER)", "(a INT, b INTEGER PRIMARY KEY)"),
    "key stops being the rowid": ("(a INTEGER PRIMARY KEY)", "(a BIGINT PRIMARY KEY)"),
    "order within a key": ("(a, b, PRIMARY KEY (a, b))", "(a, b, PRIMARY KEY (b, a))"),
    "direction of a key": ("(a, UNIQUE (a))", "(a, UNIQUE (a DESC))"),
    "new unique key": ("(a)", "(a UNIQUE)"),
    "removed unique key": ("(a UNIQUE)", "(a)"),
    "order of automatic indexes": ("(a, b, UNIQUE (a), UNIQUE (b))", "(a, b UNIQUE, UNIQUE (a))"),
    "collation of a key": ("(a TEXT UNIQUE)", "(a TEXT UNIQUE COLLATE NOCASE)"),
    "to WITHOUT ROWID": ("(a TEXT PRIMARY KEY)", "(a TEXT PRIMARY KEY) WITHOUT ROWID"),
    "from WITHOUT ROWID": ("(a TEXT PRIMARY KEY) WITHOUT ROWID", "(a TEXT PRIMARY KEY)"),
    "STRICT": ("(a TEXT)", "(a TEXT) STRICT"),
    "stored to virtual": ("(a, b AS (a) STORED)", "(a, b AS (a) VIRTUAL)"),
}


@pytest.fixture
def database(tmp_path: Path) -> Iterator[apsw.Connection]:
    with closing(apsw.Connection(str(tmp_path / "test.db"))) as connection:
        connection.execute("PRAGMA synchronous = OFF")
        yield connection


def assert_refused(database: apsw.Connection) -> None:
    # There is no transaction, so an early change would stay visible.
    before = database.execute("SELECT * FROM sqlite_schema").fetchall()
    with pytest.raises(apsw.SQLError, match="do not suit the new definition"):
        database.execute(REDEFINE).fetchall()

    assert database.execute("SELECT * FROM sqlite_schema").fetchall() == before
    assert database.execute("PRAGMA writable_schema").get == 0


@pytest.mark.parametrize("case", MISMATCHES)
def test_other_layout_is_refused(database: apsw.Connection, case: str) -> None:
    stored, scratch = MISMATCHES[case]
    database.execute(f'CREATE TABLE t {stored}; CREATE TABLE "scratch" {scratch}')
    assert_refused(database)


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE t (a)",
        'CREATE TABLE "scratch" (a)',
        "CREATE TABLE t (a); CREATE TABLE scratch (a)",
        'CREATE VIEW t AS SELECT 1 AS a; CREATE TABLE "scratch" (a)',
    ],
    ids=["no scratch table", "no table", "unquoted scratch table", "view"],
)
def test_unexpected_objects_are_refused(database: apsw.Connection, schema: str) -> None:
    database.execute(schema)
    assert_refused(database)


def test_names_are_quoted(database: apsw.Connection) -> None:
    database.execute("""CREATE TABLE [it's "é"] (a CHAR(1) UNIQUE)""")
    database.execute("""CREATE TABLE "new ""é"" it's" (a TEXT UNIQUE)""")
    database.execute(Redefinition('''it's "é"''', """new "é" it's""").sql()).fetchall()

    stored = database.execute("SELECT sql FROM sqlite_schema WHERE rowid = 1").get
    assert stored == '''CREATE TABLE "it's ""é""" (a TEXT UNIQUE)'''


def test_every_connection_gets_the_new_definition(database: apsw.Connection) -> None:
    database.execute("CREATE TABLE t (id TEXT PRIMARY KEY, a INT); CREATE INDEX by_a ON t (a)")
    with closing(apsw.Connection(database.filename)) as other:
        other.execute("INSERT INTO t VALUES ('x', 1)")
        with database:
            database.execute('CREATE TABLE "scratch" (id CHAR(32) PRIMARY KEY, a BIGINT NOT NULL)')
            database.execute(REDEFINE).fetchall()
            database.execute("DROP TABLE scratch")

        for connection in database, other:
            with pytest.raises(apsw.ConstraintError, match="NOT NULL"):
                connection.execute("INSERT INTO t VALUES ('y', NULL)")
            assert connection.execute("SELECT * FROM t").fetchall() == [("x", 1)]
            assert connection.execute("PRAGMA integrity_check").get == "ok"
    assert database.execute("PRAGMA writable_schema").get == 0
