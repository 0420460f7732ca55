"""Two random transactions have the results of the order of their commits, as SQLite itself shows them."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import SerializationError
from rqlite_embedded import EmbeddedServer, Options
from tests.properties import examples

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE UNIQUE, price INT, twice AS (price * 2));
CREATE TABLE part (id INTEGER PRIMARY KEY, item INTEGER REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE, n INT);
CREATE TABLE "odd ""one" ("the key" TEXT PRIMARY KEY, json_each INT) WITHOUT ROWID;
CREATE TABLE total (name TEXT PRIMARY KEY, n INT);
CREATE INDEX by_price ON item(price);
CREATE INDEX by_item ON part(item);
CREATE TRIGGER counts AFTER INSERT ON part BEGIN
  INSERT INTO total VALUES ('parts', 1) ON CONFLICT DO UPDATE SET n = n + 1;
END;
CREATE VIEW shown AS SELECT item.id, name, n FROM item JOIN part ON part.item = item.id;
CREATE TRIGGER through INSTEAD OF UPDATE ON shown BEGIN
  UPDATE part SET n = new.n + (SELECT price FROM item WHERE id = old.id) WHERE item = old.id;
END;
"""
TABLES = ("part", "item", '"odd ""one"', "total", "log")
DATA = """
INSERT INTO item VALUES (1, 'a', 1), (2, 'B', 2), (1025, 'c', 1);
INSERT INTO part VALUES (1, 1, 1), (2, 2, 2), (3, NULL, 3);
INSERT INTO "odd ""one" VALUES ('a', 1), ('É', 2);
"""
READS = [
    "SELECT * FROM item WHERE id = 1",
    "SELECT * FROM item WHERE name = 'A'",
    "SELECT id FROM item WHERE price IN (1, 9)",
    "SELECT max(price), count(*) FROM item",
    "SELECT id FROM item WHERE twice = 18",
    "SELECT * FROM item",
    "SELECT * FROM part",
    "SELECT * FROM part WHERE item = 1",
    "SELECT * FROM part WHERE id = 9",
    "SELECT * FROM shown WHERE id = 1",
    'SELECT * FROM "odd ""one" WHERE "the key" = \'a\'',
    'SELECT "the key" FROM "odd ""one" WHERE json_each = 9',
    "SELECT n FROM total",
    "SELECT EXISTS (SELECT 1 FROM item WHERE id = 9)",
]
WRITES = [
    "UPDATE item SET price = price + 1 WHERE id = 1",
    "UPDATE item SET price = 9 WHERE name = 'a'",
    "UPDATE item SET price = (SELECT n FROM part WHERE id = 1) WHERE id = 2",
    "UPDATE item SET price = n FROM part WHERE part.item = item.id AND part.id = 2",
    "UPDATE item SET id = 9 WHERE id = 1",
    "UPDATE item SET name = 'd' WHERE id = 2",
    "UPDATE item SET price = price + 1 WHERE id = 1 RETURNING price",
    "INSERT INTO item VALUES (9, 'd', 9)",
    "INSERT INTO item (name, price) SELECT 'e', max(price) FROM item",
    "INSERT INTO item VALUES (1, 'd', 5) ON CONFLICT DO UPDATE SET price = price + 10",
    "INSERT OR IGNORE INTO item VALUES (9, 'A', 1)",
    "REPLACE INTO item VALUES (9, 'b', 1)",
    "DELETE FROM item WHERE id = 1",
    "DELETE FROM item WHERE price = 1",
    "INSERT INTO part VALUES (9, 1, 9)",
    "INSERT INTO part VALUES (9, 9, 1)",
    "UPDATE part SET item = 2 WHERE id = 1",
    "UPDATE part SET n = n + 1",
    "UPDATE shown SET n = 5 WHERE id = 1",
    'UPDATE "odd ""one" SET json_each = 9 WHERE "the key" = \'a\'',
    'INSERT INTO "odd ""one" VALUES (\'z\', (SELECT max(price) FROM item))',
    'DELETE FROM "odd ""one" WHERE json_each = 1',
]
# What the application does with what it has seen.
LOGGED = "INSERT INTO log VALUES (1)"

reads, writes = st.sampled_from(READS), st.sampled_from(WRITES)


def run(connection: Any, sql: str) -> object:
    """The rows of a statement, how many it has changed, or that a constraint refuses it."""
    try:
        cursor = connection.execute(sql)
    except (sqlite3.IntegrityError, pyrqlite.IntegrityError):
        return "refused"
    return sorted(map(repr, cursor.fetchall())) if cursor.description else cursor.rowcount


def stored(connection: Any) -> list[object]:
    return [run(connection, f"SELECT * FROM {table}") for table in TABLES]


def in_order(*transactions: Sequence[str]) -> tuple[list[list[object]], list[object]]:
    """What the transactions see in this order, and what is stored then."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.execute("PRAGMA foreign_keys = ON")
        connection.executescript(f"CREATE TABLE log (a); {SCHEMA}{DATA}")
        seen = []
        for statements in transactions:
            connection.execute("BEGIN")
            seen.append([run(connection, sql) for sql in statements])
            connection.execute("COMMIT")
        return seen, stored(connection)


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A server that enforces foreign keys, with the tables."""
    # Else commits repeat reads that are older than that, whatever the notes say.
    monkeypatch.setattr("pyrqlite._engine.transaction.commit._MAX_UNCHECKED_SECONDS", float("inf"))
    with EmbeddedServer(None, Options(fk=True)) as server:
        with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
            connection.executescript(f"CREATE TABLE log (a); {SCHEMA}")
        yield server.url


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
@examples(300)
@given(
    first=st.tuples(writes | reads, reads, writes | reads),
    second=st.tuples(writes, writes | reads),
    is_undone=st.booleans(),
    place=st.integers(0, 4),
    autocommit=st.booleans(),
)
def test_results_are_those_of_a_serial_order(
    first: Sequence[str],
    second: Sequence[str],
    is_undone: bool,
    place: int,
    autocommit: bool,
    url: str,
) -> None:
    """The second transaction runs between two statements of the first one, which may undo its first statement."""
    if is_undone:
        first = ["SAVEPOINT s", first[0], "ROLLBACK TO s", *first[1:]]
    if autocommit:
        second = second[:1]
    with (
        closing(pyrqlite.connect(url)) as one,
        closing(pyrqlite.connect(url, autocommit=autocommit)) as other,
        closing(pyrqlite.connect(url, autocommit=True)) as reader,
    ):
        reader.executescript("".join(f"DELETE FROM {table};" for table in TABLES) + DATA)
        try:
            seen = [run(one, sql) for sql in first[: place + 1]]
        finally:
            others = [run(other, sql) for sql in second]
            other.commit()
        try:
            seen += [run(one, sql) for sql in (*first[place + 1 :], LOGGED)]
            one.commit()
        except SerializationError:
            assert ([others], stored(reader)) == in_order(second)
            return
        after = stored(reader)
    assert ([others, seen], after) == in_order(second, [*first, LOGGED])
