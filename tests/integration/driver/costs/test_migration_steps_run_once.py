"""A migration's DDL runs only in its commit, which checks only the related foreign keys."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.meter import measure

SCHEMA = """
CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT);
CREATE TABLE maker (id INTEGER PRIMARY KEY, code TEXT, city TEXT);
CREATE UNIQUE INDEX by_code ON maker (code);
CREATE TABLE item (
    id INTEGER PRIMARY KEY AUTOINCREMENT, maker REFERENCES Maker, code REFERENCES maker (code), a, b
);
CREATE TABLE job (n);
CREATE TRIGGER close AFTER INSERT ON job BEGIN DELETE FROM maker; END;
INSERT INTO history VALUES (5, 'first');
INSERT INTO maker VALUES (1, 'x', NULL);
INSERT INTO item VALUES (1, 1, 'x', 2, 3);
"""
STEPS = [
    "CREATE INDEX by_a ON item (a)",
    "ALTER TABLE item DROP COLUMN b",
    "ALTER TABLE item RENAME COLUMN a TO size",
    "ALTER TABLE item ADD COLUMN sold bool NOT NULL DEFAULT 0",
    "ALTER TABLE item ADD COLUMN seller REFERENCES maker",
    "CREATE INDEX by_sold ON item (sold)",
    "DROP INDEX by_a",
]
QUERIES = [
    "PRAGMA table_xinfo(item)",
    "PRAGMA index_list(ITEM)",
    "PRAGMA index_info(by_sold)",
    "PRAGMA foreign_key_list(item)",
    "PRAGMA table_info(missing)",
    "SELECT sql FROM sqlite_master WHERE type = 'index' AND name = 'by_a'",
    "SELECT name, sql FROM sqlite_master WHERE tbl_name = 'Item' COLLATE NOCASE",
    "SELECT name FROM sqlite_master WHERE tbl_name NOT GLOB '_pyrqlite*' ORDER BY name",
]
RECORD = "INSERT INTO history (name) VALUES ('next') RETURNING id"


@pytest.fixture
def client(connection: Connection) -> Connection:
    connection.executescript(SCHEMA)
    return connection


def results(connection: Any, statements: Sequence[str]) -> list[Any]:
    cursors = map(connection.execute, statements)
    return [cursor.fetchall() if cursor.description else [] for cursor in cursors]


def migrate(connection: Connection, statements: Sequence[str]) -> None:
    connection.execute("BEGIN")
    with connection.migration(check_foreign_keys=True):
        for statement in statements:
            connection.execute(statement)


def test_steps_and_schema_queries_need_no_dry_run(client: Connection) -> None:
    program = [statement for step in STEPS for statement in (step, *QUERIES)] + [RECORD]
    found: list[Any] = []
    migrate(client, [])
    assert measure(lambda: found.extend(results(client, program))).entries == 0
    client.execute("COMMIT")

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        assert found == results(oracle, program)


def test_recording_a_rebuild_needs_no_dry_run(client: Connection) -> None:
    copy = "CREATE TABLE copy (id INTEGER PRIMARY KEY AUTOINCREMENT)"
    migrate(client, [copy, "INSERT INTO copy SELECT id FROM item", "DROP TABLE item"])
    assert measure(lambda: client.execute(RECORD)).entries == 0
    client.execute("COMMIT")
    assert client.execute("SELECT max(id) FROM history").fetchall() == [(6,)]


@pytest.mark.parametrize(
    "column",
    [
        "c NOT NULL",
        "c NOT NULL DEFAULT 1 DEFAULT NULL",
        "c DEFAULT 0 CHECK (c)",
        "c DEFAULT (1 + 1)",
    ],
)
def test_column_that_only_suits_an_empty_table_fails_at_once(
    client: Connection, column: str
) -> None:
    migrate(client, [])
    with pytest.raises(pyrqlite.DatabaseError):
        client.execute(f"ALTER TABLE item ADD COLUMN {column}")


@pytest.mark.parametrize(
    ("query", "ddl", "conflicts"),
    [
        ("PRAGMA table_info(history)", "ALTER TABLE history ADD COLUMN late", True),
        ("PRAGMA table_info(late)", "CREATE TABLE late (n)", True),
        ("SELECT name FROM sqlite_master ORDER BY name", "CREATE TABLE late (n)", True),
        ("SELECT 1 FROM sqlite_master WHERE name = 'late'", "CREATE INDEX late ON job (n)", True),
        ("PRAGMA table_info(history)", "CREATE TABLE late (n)", False),
    ],
)
def test_commit_validates_schema_queries(
    url: str, client: Connection, query: str, ddl: str, conflicts: bool
) -> None:
    migrate(client, STEPS[:1])
    client.execute(query)
    with closing(pyrqlite.connect(url, autocommit=True)) as other:
        other.execute(ddl)

    if conflicts:
        with pytest.raises(pyrqlite.SerializationError):
            client.execute("COMMIT")
    else:
        client.execute("COMMIT")


@pytest.mark.parametrize(
    "statements",
    [
        ["UPDATE item SET maker = 9"],
        ["UPDATE maker SET code = 'y'"],
        ["UPDATE maker SET rowid = 2"],
        ["INSERT INTO job VALUES (1)"],
        ["DROP TRIGGER close", "DROP TABLE maker"],
        ["DROP INDEX by_code"],
        ["ALTER TABLE maker RENAME TO firm", "DROP INDEX by_code"],
        ["DELETE FROM maker", "ALTER TABLE maker RENAME TO firm"],
        ["UPDATE item SET maker = 9", "ALTER TABLE item RENAME TO a", "ALTER TABLE a RENAME TO b"],
        ["ALTER TABLE history ADD COLUMN maker REFERENCES maker DEFAULT 9"],
        ["CREATE TABLE shop (city REFERENCES maker (city))"],
    ],
    ids="; ".join,
)
def test_commit_notices_violations(client: Connection, statements: list[str]) -> None:
    client.execute("PRAGMA foreign_keys = OFF")
    migrate(client, statements)
    with pytest.raises(pyrqlite.DatabaseError, match=r"(?i)foreign key"):
        client.execute("COMMIT")


def test_commit_skips_unrelated_keys(client: Connection) -> None:
    client.execute("PRAGMA foreign_keys = OFF")
    client.execute("UPDATE item SET maker = 9")  # a check of this table would fail
    statements = [
        "UPDATE maker SET city = 'Oslo' WHERE city IS NULL",
        "CREATE TABLE scratch (maker REFERENCES maker)",
        "INSERT INTO scratch SELECT maker FROM item WHERE a IS NULL LIMIT 1",
        "DROP TABLE scratch",
        *STEPS[:4],
        "ALTER TABLE maker RENAME TO firm",
    ]
    migrate(client, statements)
    client.execute(RECORD)
    client.execute("COMMIT")
