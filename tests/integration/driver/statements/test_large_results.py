"""A large result stays packed: rows are decoded when they are fetched, and hashed only for validation."""

import random
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

from pyrqlite import Connection, OperationalError, ProgrammingError, SerializationError
from pyrqlite._plan.packing import packed_query, row_window
from pyrqlite._transaction.log import digest
from tests.support.io_modes import asyncio_is_slow

io_mode = asyncio_is_slow

SERIES = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {}) "
EVENTS = rf"""
CREATE TABLE event (id TEXT PRIMARY KEY, n INT CHECK (n > 0), body JSON, value, note TEXT);
CREATE TABLE archive (id TEXT PRIMARY KEY, value, token);
{SERIES.format(300)} INSERT INTO event SELECT printf('%032x', i), i, json_array('a,', i, json_array('é"')),
    CASE i % 6 WHEN 0 THEN CAST(i AS BLOB) WHEN 1 THEN i / 7.0 WHEN 2 THEN -i WHEN 3 THEN 9e999
        WHEN 4 THEN substr('[",\\",["],[', 1 + i % 11, i % 7) END, NULL FROM n;
"""


@pytest.fixture
def oracle(other: Connection, monkeypatch: pytest.MonkeyPatch) -> Iterator[sqlite3.Connection]:
    """Plain SQLite with the same events as the server. Lowered limits make them a large result."""
    monkeypatch.setattr(packed_query, "_MAX_EAGER_ROWS", 20)
    monkeypatch.setattr(packed_query, "_CHUNK_LENGTH", 37)
    monkeypatch.setattr(row_window, "_WINDOW_ROWS", 5)
    other.executescript(EVENTS)
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(EVENTS)
        yield connection


@pytest.mark.own_process
@pytest.mark.slow
def test_rows_are_neither_kept_decoded_nor_hashed(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    other.execute(SERIES.format(25_000) + "INSERT INTO t SELECT i, i, 'name ' || i FROM n")
    monkeypatch.setattr(digest, "_hash", hashed := Mock(wraps=digest._hash))
    before = sys.getallocatedblocks()
    cursor = client.execute("SELECT * FROM t")
    assert sum(1 for _ in cursor) == cursor.rowcount == 25_000
    assert sys.getallocatedblocks() - before < 50_000  # a decoded row takes four blocks
    client.execute("SELECT * FROM t LIMIT 3")
    client.commit()
    assert all(len(call.args[0]) <= 3 for call in hashed.call_args_list)


def test_fetching_and_scrolling(client: Connection, oracle: sqlite3.Connection) -> None:
    for columns in ("*", "value", "body", "note", "id || char(65533), n"):
        query = f"SELECT {columns} FROM event ORDER BY id"
        expected, cursor = oracle.execute(query).fetchall(), client.execute(query)
        assert cursor.rowcount == len(expected)
        position = 0
        for size in random.Random(columns).sample(range(14), 14):
            found = [cursor.fetchone(), *cursor.fetchmany(size)]
            assert repr(found) == repr(expected[position : position + size + 1])
            cursor.scroll(size)
            position += 2 * size + 1
        assert cursor.fetchall() == expected[position:]
        assert (cursor.fetchone(), cursor.fetchmany(2), cursor.fetchall()) == (None, [], [])
        cursor.scroll(3, "absolute")
        assert list(cursor) == expected[3:]
    assert list(cursor.execute("SELECT 1")) == [(1,)]
    cursor.execute(query).close()
    with pytest.raises(ProgrammingError, match="closed"):
        cursor.fetchone()


@pytest.mark.usefixtures("oracle")
def test_invalid_text_fails_the_statement(client: Connection) -> None:
    with pytest.raises(OperationalError, match="UTF-8"):
        client.execute("SELECT iif(n = 299, CAST(x'ff' AS TEXT), id) FROM event")


@pytest.mark.usefixtures("oracle")
@pytest.mark.parametrize("column", ["value", "body", "note"])
def test_only_a_changed_result_conflicts(
    client: Connection, other: Connection, column: str
) -> None:
    client.execute("SELECT id, value FROM event").fetchall()
    client.execute("SELECT body FROM event WHERE n > 297").fetchall()
    client.execute("INSERT INTO plain VALUES (1, 2)")
    other.execute(f"UPDATE event SET {column} = 'new' WHERE n = 299")
    if column == "note":
        client.commit()
    else:
        with pytest.raises(SerializationError):
            client.commit()
    assert len(other.execute("SELECT * FROM plain").fetchall()) == (column == "note")


@pytest.mark.parametrize("values", ["value, random()", "n, random()", "n, n"])
def test_writing_a_large_result(
    client: Connection, oracle: sqlite3.Connection, values: str
) -> None:
    write, query = (
        f"INSERT INTO archive SELECT id, {values} FROM event",
        "SELECT id, value FROM archive ORDER BY id",
    )
    assert client.execute(write).rowcount == oracle.execute(write).rowcount
    client.commit()
    assert client.execute(query).fetchall() == oracle.execute(query).fetchall()


def test_an_interrupted_fetch_loses_no_rows() -> None:
    interrupts = [KeyboardInterrupt()]

    class Rows(list[Any]):
        def __iter__(self) -> Iterator[Any]:
            for row in super().__iter__():
                if row == (900,) and interrupts:
                    raise interrupts.pop()
                yield row

    rows = Rows((n,) for n in range(2000))
    window = row_window.RowWindow(rows)
    assert window[0] == (0,)
    with pytest.raises(KeyboardInterrupt):
        window[1:]
    assert window[1:] == rows[1:]
