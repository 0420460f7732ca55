"""Triggers, TEMP objects and failed statements give SQLite's result, a refusal or a warning."""

import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3

SCHEMA = """
PRAGMA foreign_keys = ON;
CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT UNIQUE, born TEXT);
CREATE TABLE pet (name TEXT PRIMARY KEY, owner_id REFERENCES owner) WITHOUT ROWID;
CREATE TABLE history (value);
CREATE VIEW births AS SELECT born FROM owner;
CREATE VIRTUAL TABLE search USING fts5(text);
INSERT INTO owner VALUES (1, 'Ann', '1990-04-01');
"""
DEFER, IS_DEFERRED = "PRAGMA defer_foreign_keys = ON", "PRAGMA defer_foreign_keys"
CHILD, PARENT = "INSERT INTO pet VALUES ('Rex', 7)", "INSERT INTO owner (id) VALUES (7)"
BOB = "INSERT INTO owner (name, born) VALUES ('Bob', 'now')"
LOG_ROWID = "INSERT INTO history VALUES (last_insert_rowid())"
PROGRAMS = {
    "deferred before a write": [
        DEFER,
        IS_DEFERRED,
        "SELECT 1",
        CHILD,
        PARENT,
        "COMMIT",
        IS_DEFERRED,
    ],
    "deferred before BEGIN": [DEFER, "BEGIN", CHILD, PARENT],
    "deferred before a script": [DEFER, f"BEGIN; {CHILD}; {PARENT}; COMMIT;", IS_DEFERRED],
    "deferred until a query": [DEFER, "SELECT * FROM pet", CHILD],
    "deferred until a rollback": [DEFER, "BEGIN", "ROLLBACK", CHILD],
    "deferred and reset": [DEFER, "PRAGMA defer_foreign_keys = 0", CHILD],
    "TEMP catalog": [
        "SELECT name FROM temp.sqlite_master",
        "CREATE TEMP TABLE basket (item)",
        "SELECT name FROM temp.sqlite_master UNION SELECT name FROM TEMP.sqlite_schema",
    ],
    "rename that spares a TEMP view": [
        "CREATE TEMP VIEW names AS SELECT name FROM owner",
        "ALTER TABLE owner RENAME born TO birthday",
        "SELECT * FROM names",
    ],
    "failed ALTER": [
        PARENT,
        "ALTER TABLE owner DROP COLUMN born",
        "SELECT count(*) FROM owner",
        BOB,
        "ALTER TABLE owner RENAME name TO title",
        "SELECT * FROM owner",
    ],
    "clock in a generated column": [
        "CREATE TABLE visit (day, age AS (julianday('now') - julianday(day)))",
        "INSERT INTO visit VALUES ('2020-01-01')",
    ],
    "clock as a value": ["ALTER TABLE owner ADD day AS (date(born))", BOB],
    "clock in an index": ["CREATE INDEX days ON owner (date(born))", BOB],
}


@pytest.fixture
def connection(fk_server: str) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(fk_server)) as opened:
        opened.executescript(SCHEMA)
        yield opened
        opened.rollback()


def outcome(connection: Any, sql: str) -> Any:
    run = connection.executescript if sql.endswith(";") else connection.execute
    try:
        return run(sql).fetchall()
    except standard.Error as error:
        return str(error)


@pytest.mark.parametrize("program", PROGRAMS)
def test_results_match_sqlite(connection: sqlite3.Connection, program: str) -> None:
    with closing(standard.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        for sql in (*PROGRAMS[program], "COMMIT", "SELECT * FROM owner", "SELECT * FROM pet"):
            assert outcome(connection, sql) == outcome(oracle, sql), sql
            assert connection.in_transaction == oracle.in_transaction


@pytest.mark.parametrize("key", ["id", "rowid"])
def test_before_trigger_sees_no_automatic_key(
    connection: sqlite3.Connection, fk_server: str, key: str
) -> None:
    connection.execute(
        f"CREATE TRIGGER log BEFORE INSERT ON owner BEGIN INSERT INTO history VALUES (new.{key}); END"
    )
    with closing(pyrqlite.connect(fk_server)) as native:
        assert native.execute(BOB).lastrowid == 2
        native.executemany("INSERT INTO owner (id) VALUES (?)", [(None,), (9,)])
        native.commit()
    assert outcome(connection, "SELECT * FROM history") == [(-1,), (-1,), (9,)]


def test_conflict_includes_sqlites_message(connection: sqlite3.Connection, fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server)) as native:
        native.execute(BOB)
        connection.executescript(BOB)
        with pytest.raises(pyrqlite.SerializationError, match=r"UNIQUE .* owner\.name"):
            native.commit()


def test_ddl_that_would_break_a_temp_object_is_refused(connection: sqlite3.Connection) -> None:
    connection.execute('CREATE TEMP VIEW names AS SELECT "name" FROM owner')
    for sql in (
        "ALTER TABLE owner RENAME TO person",
        "ALTER TABLE main.owner RENAME name TO title",
        "ALTER TABLE owner DROP COLUMN name",
        "CREATE VIRTUAL TABLE temp.word USING fts5vocab('main', search, row)",
    ):
        for run in (connection.execute, connection.executescript):
            with pytest.raises(sqlite3.NotSupportedError, match="TEMP"):
                run(sql)
    assert outcome(connection, "SELECT * FROM names") == [("Ann",)]


@pytest.mark.parametrize(
    ("trigger", "stored"),
    [
        (f"AFTER INSERT ON owner BEGIN {LOG_ROWID}", 7),
        (f"AFTER INSERT ON pet BEGIN {BOB}; {LOG_ROWID}", 8),
        (f"AFTER INSERT ON pet BEGIN {BOB} ON CONFLICT DO NOTHING; {LOG_ROWID}", 8),
        (f"AFTER INSERT ON pet BEGIN {LOG_ROWID}", None),
        (f"BEFORE INSERT ON owner BEGIN {LOG_ROWID}", None),
        (f"AFTER INSERT ON owner WHEN changes() BEGIN {LOG_ROWID}", None),
    ],
)
def test_counter_in_a_trigger_is_right_or_reported(
    connection: sqlite3.Connection, trigger: str, stored: int | None
) -> None:
    is_reported = False
    try:
        for sql in (f"CREATE TRIGGER log {trigger}; END", PARENT, CHILD, "COMMIT"):
            connection.execute(sql)
    except sqlite3.NotSupportedError:
        is_reported = True
    assert is_reported == (stored is None)
    if stored is not None:
        assert outcome(connection, "SELECT * FROM history") == [(stored,)]


def test_write_from_a_view_with_a_counter(connection: sqlite3.Connection) -> None:
    connection.execute("CREATE VIEW newest AS SELECT last_insert_rowid() AS id")
    for sql in (PARENT, "UPDATE owner SET born = (SELECT max(id) FROM newest)", "COMMIT"):
        connection.execute(sql)
    assert outcome(connection, "SELECT DISTINCT born + 0 FROM owner") == [(7,)]
