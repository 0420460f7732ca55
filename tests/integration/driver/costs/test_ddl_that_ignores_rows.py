"""DDL that cannot fail on existing rows needs no dry run.

Generating a key for a table that the DDL did not touch needs no dry run either.
"""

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
CREATE TABLE maker (id TEXT PRIMARY KEY, data TEXT);
CREATE TABLE shelf (id INTEGER PRIMARY KEY);
CREATE TABLE item (
    id INTEGER PRIMARY KEY AUTOINCREMENT, maker REFERENCES maker, shelf REFERENCES shelf ON DELETE CASCADE
);
CREATE TRIGGER removed AFTER DELETE ON item BEGIN INSERT INTO history (name) VALUES ('removed'); END;
CREATE VIRTUAL TABLE words USING fts5 (line);
INSERT INTO history VALUES (5, 'first');
INSERT INTO maker VALUES ('a', 'no JSON'), ('b', 'no JSON');
INSERT INTO shelf VALUES (1);
INSERT INTO item VALUES (30, 'a', 1);
ALTER TABLE maker ADD COLUMN city AS (json_extract(data, '$.city'));
"""
RECORD = "INSERT INTO history (name) VALUES ('next') RETURNING id"
INDEX = "CREATE INDEX by_data ON maker (data DESC, id)"
REBUILD = [
    "CREATE TABLE copy (id TEXT PRIMARY KEY, data TEXT CHECK (data != ''))",
    "INSERT INTO copy SELECT id, data FROM maker",
    "DROP TABLE maker",
    "ALTER TABLE copy RENAME TO maker",
    INDEX,
]
STATE = [
    "SELECT * FROM history",
    "SELECT * FROM item",
    "SELECT id, data FROM maker ORDER BY id",
    "SELECT name, sql FROM sqlite_master WHERE tbl_name NOT GLOB '_pyrqlite*' ORDER BY name",
]
PROGRAMS = {
    "rebuild": REBUILD,
    "unique": ["CREATE UNIQUE INDEX i ON maker (data)"],
    "expression": ["CREATE INDEX i ON maker (json(data))"],
    "partial": ["CREATE INDEX i ON maker (id) WHERE json(data)"],
    "generated": ["CREATE INDEX i ON maker (city)"],
    "name_taken": ["CREATE INDEX shelf ON maker (id)", "ALTER TABLE maker RENAME TO words_data"],
    "renamed_parent": ["ALTER TABLE maker RENAME TO firm", "DROP TABLE firm"],
    "cascade": ["DROP TABLE shelf"],
    "trigger": [INDEX, "DELETE FROM item"],
    "larger_key": [INDEX, "INSERT INTO history VALUES (70, 'given')"],
    "sequence": [INDEX, "UPDATE sqlite_sequence SET seq = 90"],
    "made_again": [RECORD, "DROP TABLE history", SCHEMA.partition(";")[0].strip()],
    "swapped": [
        "ALTER TABLE item ADD COLUMN name",
        "ALTER TABLE history RENAME TO old",
        "ALTER TABLE item RENAME TO history",
    ],
    "undone": ["SAVEPOINT s", "DROP TABLE item", "DROP TABLE history", "ROLLBACK TO s"],
    "virtual": ["ALTER TABLE words RENAME TO lines", "DROP TABLE lines"],
}


@pytest.fixture
def client(connection: Connection) -> Connection:
    connection.executescript(SCHEMA)
    return connection


def results(connection: Any, statements: Sequence[str]) -> list[Any]:
    found: list[Any] = []
    for statement in statements:
        try:
            cursor = connection.execute(statement)
            found.append(cursor.description and cursor.fetchall())
        except (sqlite3.Error, pyrqlite.Error) as error:
            found.append(str(error))
    return found


def test_a_rebuild_needs_a_dry_run_only_for_its_copy(client: Connection) -> None:
    client.execute("PRAGMA foreign_keys = OFF")
    client.execute("BEGIN")
    assert measure(lambda: list(map(client.execute, [*REBUILD, RECORD]))).entries == 1
    client.execute("COMMIT")
    assert results(client, STATE[:2]) == [[(5, "first"), (6, "next")], [(30, "a", 1)]]


@pytest.mark.parametrize("name", PROGRAMS)
def test_results_and_errors_match_sqlite(client: Connection, name: str) -> None:
    program = ["BEGIN", *PROGRAMS[name], RECORD, *STATE, "COMMIT", *STATE]
    [(has_keys,)] = client.execute("PRAGMA foreign_keys")
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(f"PRAGMA foreign_keys = {has_keys}; {SCHEMA}")
        assert results(client, program) == results(oracle, program)


@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    ("program", "write"),
    [
        (REBUILD, "INSERT INTO maker VALUES ('c', '{}')"),
        ([INDEX, RECORD], "INSERT INTO history (name) VALUES ('other')"),
        ([INDEX], "CREATE TABLE by_data (id)"),
        (
            ["ALTER TABLE shelf RENAME TO rack", "SELECT * FROM rack"],
            "INSERT INTO shelf VALUES (2)",
        ),
    ],
)
def test_concurrent_write_conflicts_with_ddl(
    url: str, client: Connection, program: list[str], write: str
) -> None:
    for statement in ["PRAGMA foreign_keys = OFF", "BEGIN", *program]:
        client.execute(statement)
    with closing(pyrqlite.connect(url, autocommit=True)) as other:
        other.execute(write)
    with pytest.raises(pyrqlite.SerializationError):
        client.execute("COMMIT")
