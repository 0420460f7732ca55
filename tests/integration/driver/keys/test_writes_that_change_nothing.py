"""The last rowid stays known, although a server may send no counts for some writes."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest

from pyrqlite import Connection
from tests.support.clients import Connect, query
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests

pytestmark = pytest.mark.main

io_mode = asyncio_is_slow

SCHEMA = """
    CREATE TABLE tag (id INTEGER PRIMARY KEY, name UNIQUE, uses DEFAULT 0);
    CREATE TABLE doc (uuid TEXT PRIMARY KEY, body);
    CREATE VIRTUAL TABLE note USING fts5(body);
    INSERT INTO tag (id, name) VALUES (3, 'old');
"""
COUNTERS = "SELECT last_insert_rowid(), changes()"
UPSERT = "INSERT INTO tag (id, name) VALUES ({}, '{}') ON CONFLICT DO UPDATE SET uses = 1 WHERE {}"
INSERTS = UPSERT.format(7, "new", "true")
UPDATES = UPSERT.format(8, "old", "true")
DOES_NOTHING = UPSERT.format(9, "old", "false")


@pytest.fixture(autouse=True)
def tables(connect: Connect) -> None:
    connect(autocommit=True).executescript(SCHEMA)


@pytest.fixture
def sqlite() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:", autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection


@pytest.mark.parametrize(
    "script",
    [
        f"{INSERTS}; DELETE FROM doc",
        f"{INSERTS}; CREATE INDEX by_body ON doc (body); SELECT 1",
        f"{UPDATES}; {DOES_NOTHING}",
        f"{DOES_NOTHING}; DELETE FROM doc RETURNING uuid",
        f"{UPSERT.format(0, 'zero', 'true')}; UPDATE doc SET body = 1",
    ],
)
def test_script(script: str, other: Connection, sqlite: sqlite3.Connection) -> None:
    for connection in (other, sqlite):
        connection.execute("INSERT INTO tag (id, name) VALUES (5, 'earlier')")
        connection.executescript(script)

    assert query(other, COUNTERS) == sqlite.execute(COUNTERS).fetchall()


@pytest.mark.usefixtures("without_sandbox")
@pytest.mark.parametrize(
    "writes",
    [
        ["INSERT INTO note VALUES ('a') RETURNING body"],
        ["INSERT INTO note VALUES ('a'), ('b') RETURNING body", "DELETE FROM doc"],
        ["INSERT INTO doc VALUES ('a', 1)", "DELETE FROM tag WHERE 0", UPDATES],
        ["DELETE FROM doc", UPDATES],
        ["DELETE FROM doc", INSERTS],
    ],
)
def test_commit(writes: list[str], client: Connection, sqlite: sqlite3.Connection) -> None:
    for connection in (client, sqlite):
        connection.execute("INSERT INTO tag (id, name) VALUES (5, 'earlier')")
        connection.commit()
        for sql in writes:
            connection.execute(sql).close()
        connection.commit()

    assert query(client, COUNTERS) == sqlite.execute(COUNTERS).fetchall()


def test_lastrowid_of_full_text_insert_with_returning(client: Connection) -> None:
    cursor = client.execute("INSERT INTO note VALUES ('a'), ('b') RETURNING body")
    client.commit()

    transport = count_requests(client)
    assert cursor.lastrowid == 2
    assert transport.paths == []
