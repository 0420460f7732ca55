"""A statement is planned once per schema, even if it reads the clock."""

import sqlite3
from contextlib import closing
from itertools import count
from unittest import mock

import pytest

import pyrqlite
from pyrqlite._sql import statement

TABLE = "CREATE TABLE event (name TEXT PRIMARY KEY, at, seen DEFAULT CURRENT_TIMESTAMP)"
START = 1_800_000_000.25


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize(
    ("clock", "expected"),
    [
        ("CURRENT_DATE || CURRENT_TIME", "date(?1, 'unixepoch') || time(?1, 'unixepoch')"),
        ("datetime('now', '+1 day')", "datetime(?1, 'unixepoch', '+1 day')"),
        ("strftime('%s %f')", "strftime('%s %f', ?1, 'unixepoch')"),
    ],
)
def test_plan_is_reused_when_the_clock_advances(
    url: str, autocommit: bool, clock: str, expected: str
) -> None:
    now = START
    connection = pyrqlite.connect(url, autocommit=autocommit, clock=lambda: now)
    connection.executescript(TABLE)
    names = map(str, count())

    def insert() -> list[tuple[object, ...]]:
        sql = f"INSERT INTO event (at, name) VALUES ({clock}, :name) RETURNING at, seen, :name"
        cursor = connection.execute(sql, {"name": next(names)})
        assert [column[0] for column in cursor.description or ()] == ["at", "seen", ":name"]
        rows = cursor.fetchall()
        connection.commit()
        return [row[:2] for row in rows]

    for _ in range(3):  # warm up while the driver creates its system tables
        insert()
    now += 86_401
    with mock.patch.object(statement, "parse_tokens", side_effect=AssertionError):
        rows = insert()
    with closing(sqlite3.connect(":memory:")) as oracle:
        wanted = oracle.execute(f"SELECT {expected}, datetime(?1, 'unixepoch')", (now,)).fetchall()
    assert rows == wanted
    assert connection.execute("SELECT at, seen FROM event WHERE name = '3'").fetchall() == wanted
    connection.close()
