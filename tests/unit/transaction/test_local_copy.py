"""The local copy of migrations against what SQLite really does in a database with rows."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import apsw
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._engine.transaction.local_copy import LocalCopy
from pyrqlite._plan.plan import access_of
from pyrqlite._sql.schema import SCHEMA_QUERIES, Schema, schema_from_rows
from pyrqlite._sql.statement import parse
from tests.properties import examples

SETUP = """
CREATE TABLE old (id INTEGER PRIMARY KEY, a UNIQUE);
CREATE TABLE log (a);
CREATE INDEX old_a ON old(a);
CREATE TRIGGER noted AFTER DELETE ON old BEGIN INSERT INTO log VALUES (1); END;
INSERT INTO old(a) VALUES (1), (2), (NULL);
"""
TEMPLATES = (
    "CREATE TABLE {0} (id INTEGER PRIMARY KEY, a REFERENCES {1}(a))",
    "CREATE TABLE IF NOT EXISTS {0} (id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL)",
    "CREATE TABLE {0} AS SELECT * FROM {1}",
    "CREATE INDEX IF NOT EXISTS {0}_a ON {0}(a)",
    "CREATE UNIQUE INDEX {0}_u ON {0}(a)",
    "CREATE VIEW v AS SELECT a FROM {0}",
    "CREATE TRIGGER {0}_{1} AFTER INSERT ON {0} BEGIN DELETE FROM {1}; END",
    "ALTER TABLE {0} ADD COLUMN b NOT NULL DEFAULT 1",
    "ALTER TABLE {0} ADD COLUMN c CHECK (a > 1)",
    "ALTER TABLE {0} RENAME TO {1}",
    "DROP TABLE {0}",
    "INSERT INTO {0}(a) VALUES (1), (1)",
    "INSERT INTO {0}(a) SELECT a FROM {1}",
    "INSERT INTO {0}(a) SELECT a FROM v",
    "INSERT INTO {0}(a) SELECT seq FROM sqlite_sequence",
    "UPDATE {0} SET a = a + 1 WHERE a IN (SELECT a FROM {1})",
    "DELETE FROM {0}",
)
NAMES = ("old", "new", "newer")
names = st.sampled_from(NAMES)
statements = st.builds(str.format, st.sampled_from(TEMPLATES), names, names)


def schema_of(database: sqlite3.Connection) -> Schema:
    return schema_from_rows([database.execute(query).fetchone()[0] for query in SCHEMA_QUERIES])


@pytest.mark.parametrize("foreign_keys", ["ON", "OFF"])
@examples(40)
@given(writes=st.lists(statements, min_size=5, max_size=30))
def test_copy_knows_results(foreign_keys: str, writes: list[str]) -> None:
    database = sqlite3.connect(":memory:", isolation_level=None)
    database.execute(f"PRAGMA foreign_keys = {foreign_keys}")
    database.executescript(SETUP)
    copy = LocalCopy(schema_of(database))
    for text in [*writes, *(f"DELETE FROM {name}" for name in NAMES)]:
        statement = parse(text)
        written = access_of(statement, [()], copy.schema()).written
        found = copy.run(statement, ())
        try:
            count = max(database.execute(text).rowcount, 0)
        except sqlite3.Error:
            assert found is None, (text, writes)
            continue
        if found is not None:
            assert found.rows_affected == count, (text, writes)
        else:
            is_definition = statement.verb in ("CREATE", "ALTER", "DROP")
            assert copy.follow([text] if is_definition else [], written)
    schema, expected = copy.schema(), schema_of(database)
    assert schema is not None
    assert {name: table.sql for name, table in schema.tables.items()} == {
        name: table.sql for name, table in expected.tables.items()
    }
    database.close()


def test_new_tables_need_no_server() -> None:
    database = sqlite3.connect(":memory:")
    copy = LocalCopy(schema_of(database))
    for text, values, count in [
        ("CREATE TABLE t (id INTEGER PRIMARY KEY, a)", (), 0),
        ("INSERT INTO t(a) VALUES (?), (?)", (1, 2), 2),
        ("INSERT INTO t(a) VALUES (:one), (:two)", (3, 4), 2),
        ("UPDATE t SET a = 5 WHERE a > ?", (1,), 3),
        ("ALTER TABLE t RENAME TO u", (), 0),
        ("DELETE FROM u", (), 4),
    ]:
        found = copy.run(parse(text), values)
        assert found is not None
        assert found.rows_affected == count, text
    database.close()


def test_copy_closes_its_database() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        copy = LocalCopy(schema_of(database))
    connection = copy._copy
    del copy
    with pytest.raises(apsw.ConnectionClosedError, match="closed"):
        connection.execute("SELECT 1")


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t SELECT 1 WHERE strftime('%F', '2026-01-02') NOTNULL",
        "INSERT INTO t SELECT 1 WHERE x'61' LIKE 'a'",
        "CREATE TABLE u AS SELECT 1 WHERE strftime('%G', '2026-01-02') NOTNULL",
        "ALTER TABLE t ALTER COLUMN a SET NOT NULL",
    ],
)
def test_the_server_runs_what_depends_on_its_version(sql: str) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        copy = LocalCopy(schema_of(database))
    assert copy.run(parse("CREATE TABLE t (a)"), ()) is not None
    assert copy.run(parse(sql), ()) is None
