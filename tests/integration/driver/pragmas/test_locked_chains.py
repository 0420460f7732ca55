"""A commit that holds a lock, with a foreign key setting that differs from the server's flag."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest
import requests

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main

SCHEMA = """
CREATE TABLE author (id TEXT PRIMARY KEY, books INT CHECK (books >= 0));
CREATE TABLE book (author REFERENCES author ON DELETE CASCADE, title TEXT UNIQUE);
CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT);
CREATE VIRTUAL TABLE search USING fts5(body);
CREATE TRIGGER indexed AFTER INSERT ON note BEGIN INSERT INTO search VALUES (new.body); END;
INSERT INTO author VALUES ('a', 1), ('b', 1);
INSERT INTO book VALUES ('a', 'tea'), ('b', 'coffee');
"""
TABLES = ("author", "book", "note", "search")
PLAIN_WRITES = ["UPDATE author SET books = books + 1", "DELETE FROM author WHERE id = 'a'"]


@pytest.fixture
def connection(server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, isolation_level=None, foreign_keys=True)) as opened:
        opened.executescript(SCHEMA)
        yield opened


def contents(connection):
    return [connection.execute(f"SELECT * FROM {table}").fetchall() for table in TABLES]


@pytest.mark.parametrize(
    ("writes", "uses_savepoints"),
    [
        (PLAIN_WRITES, True),
        ([*PLAIN_WRITES, "INSERT INTO search VALUES ('tea'), ('milk')"], False),
        ([*PLAIN_WRITES, "INSERT INTO note VALUES (1, 'tea'), (2, 'milk')"], False),
    ],
    ids=["plain", "virtual table", "trigger on a virtual table"],
)
def test_cheapest_mark_that_keeps_the_results(connection, writes, uses_savepoints):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(f"PRAGMA foreign_keys = ON; {SCHEMA}")
        connection.execute("BEGIN IMMEDIATE")
        for sql in writes:
            assert connection.execute(sql).rowcount == oracle.execute(sql).rowcount

        counting = count_requests(connection)
        connection.commit()
        [commit] = [request for request in counting.requests if b"ROLLBACK" in request.body]

        assert (b"pragma_analysis_limit" not in commit.body) == uses_savepoints
        assert contents(connection) == contents(oracle)


@pytest.mark.parametrize("position", range(3))
def test_failed_write_leaves_nothing(connection, server, position):
    writes = list(PLAIN_WRITES)
    writes.insert(position, "INSERT INTO book VALUES ('b', 'milk')")
    connection.execute("BEGIN IMMEDIATE")
    for sql in writes:
        connection.execute(sql)

    # Another program ignores the lock, and inserts the same title just before the commit.
    execute = f"{server.url}/db/execute"

    def insert_duplicate(request):
        if b"RELEASE s; COMMIT" in request.body:
            requests.post(execute, json=["INSERT INTO book VALUES ('b', 'milk')"], timeout=10)

    count_requests(connection).before = insert_duplicate
    with pytest.raises(SerializationError, match="UNIQUE"):
        connection.commit()
    connection.rollback()

    assert query(connection, "SELECT * FROM author") == [("a", 1), ("b", 1)]
    assert query(connection, "SELECT count(*) FROM book") == [(3,)]
    assert query(connection, "SELECT * FROM _pyrqlite_tickets WHERE NOT is_leaving") == []

    orphan = requests.post(execute, json=["INSERT INTO book VALUES ('z', 'water')"], timeout=10)
    assert orphan.json()["results"][0]["rows_affected"] == 1
