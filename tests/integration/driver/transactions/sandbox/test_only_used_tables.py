"""The sandbox creates tables on demand, and its results still match SQLite."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._plan.binding.schema_copy import SchemaCopy

TABLES = """
CREATE TABLE owner (id TEXT PRIMARY KEY, name TEXT UNIQUE CHECK (name != ''));
CREATE TABLE pet (id INTEGER PRIMARY KEY, owner TEXT REFERENCES Owner ON DELETE CASCADE);
CREATE TABLE car (id INTEGER PRIMARY KEY, owner TEXT REFERENCES "owner" ON DELETE CASCADE);
CREATE TABLE toy (id INTEGER PRIMARY KEY, pet INT REFERENCES pet ON DELETE SET NULL);
CREATE TABLE bill (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    owner TEXT REFERENCES owner ON DELETE RESTRICT,
    car INT REFERENCES car ON DELETE CASCADE
);
CREATE TABLE fine (
    id INTEGER PRIMARY KEY,
    owner TEXT REFERENCES owner ON DELETE RESTRICT,
    boat INT REFERENCES boat ON DELETE CASCADE
);
CREATE TABLE boat (id INTEGER PRIMARY KEY, owner TEXT REFERENCES owner ON DELETE CASCADE);
CREATE TABLE word (word TEXT PRIMARY KEY);
CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT);
CREATE INDEX by_body ON note (body);
CREATE VIRTUAL TABLE search USING fts5(body, content='note', content_rowid='id');
CREATE VIRTUAL TABLE box USING rtree(id, x, y);
CREATE VIEW notes AS SELECT body FROM note;
CREATE TRIGGER checked BEFORE INSERT ON note WHEN new.body IN (SELECT word FROM word)
    BEGIN SELECT RAISE(ABORT, 'a bad word'); END;
CREATE TRIGGER indexed AFTER INSERT ON note
    BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END;
INSERT INTO owner VALUES ('a', 'Ann'), ('b', 'Bob'), ('c', 'Cy');
INSERT INTO pet VALUES (1, 'a');
INSERT INTO toy VALUES (1, 1);
INSERT INTO car VALUES (1, 'b');
INSERT INTO bill VALUES (1, 'b', 1);
INSERT INTO boat VALUES (1, 'c');
INSERT INTO fine VALUES (1, 'c', 1);
INSERT INTO word VALUES ('bad');
"""
OTHERS = "".join(
    f"CREATE TABLE other{n} (id INTEGER PRIMARY KEY, up REFERENCES other{n // 2} ON DELETE CASCADE);"
    for n in range(20)
)
PROGRAMS = {
    "cascade": "DELETE FROM owner WHERE id = 'a'; SELECT * FROM toy WHERE id = 1",
    "parent": "UPDATE toy SET pet = 7 WHERE id = 1; UPDATE toy SET pet = 1 WHERE id = 1",
    "trigger": "INSERT INTO note VALUES (1, 'bad'); INSERT INTO note VALUES (1, 'good')",
    # The newest table's action runs first, whichever table the sandbox needed first.
    "restrict first": "UPDATE bill SET id = 1 WHERE id = 9; DELETE FROM owner WHERE id = 'b'",
    "cascade first": "UPDATE boat SET owner = 'c' WHERE id = 1; DELETE FROM owner WHERE id = 'c'",
    "savepoint": """INSERT INTO word VALUES ('x'); SAVEPOINT s; DELETE FROM pet WHERE id = 1; ROLLBACK TO s;
        DELETE FROM owner WHERE id = 'a'; SELECT * FROM toy WHERE id = 1""",
    "taken names": """CREATE TABLE new (a); CREATE TABLE word (a); CREATE INDEX by_body ON new (a);
        CREATE TABLE IF NOT EXISTS notes (a); CREATE TABLE search_data (a); CREATE TABLE box (a)""",
    "new child": """CREATE TABLE leash (pet REFERENCES pet ON DELETE CASCADE); INSERT INTO leash VALUES (1);
        INSERT INTO leash VALUES (2); DELETE FROM owner WHERE id = 'a'; SELECT * FROM leash""",
    "rename": """ALTER TABLE word RENAME TO banned; INSERT INTO note VALUES (1, 'bad');
        ALTER TABLE pet RENAME COLUMN id TO n; UPDATE toy SET pet = 2 WHERE id = 1""",
    "undone DDL": """INSERT INTO word VALUES ('x'); SAVEPOINT s; DROP TABLE toy; ROLLBACK TO s;
        UPDATE toy SET pet = NULL WHERE id = 1 RETURNING *""",
}


@pytest.fixture
def connection() -> Iterator[Connection]:
    with closing(pyrqlite.connect(":memory:", embedded={"fk": True})) as made:
        made.executescript(TABLES + OTHERS)
        made.commit()
        yield made


def outcome(connection: Connection | sqlite3.Connection, sql: str) -> Any:
    try:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else max(cursor.rowcount, 0)
    except (sqlite3.Error, pyrqlite.Error) as error:
        return str(error)


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_results_match_sqlite(connection: Connection, program: str) -> None:
    accepts = SchemaCopy.accepts
    with (
        closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle,
        mock.patch.object(SchemaCopy, "accepts", autospec=True, side_effect=accepts) as made,
    ):
        oracle.executescript(f"PRAGMA foreign_keys = ON; {TABLES}")
        # The second transaction reuses the first transaction's sandbox.
        for sql in f"BEGIN; {program}; ROLLBACK; BEGIN; {program}; COMMIT".split(";"):
            assert outcome(connection, sql) == outcome(oracle, sql), sql
    texts = [call.args[1] for call in made.call_args_list]
    assert any(text.startswith("CREATE TABLE") for text in texts)
    assert [text for text in texts if "other" in text] == []
