"""Statements share a plan across IN list lengths and comments, and still give SQLite's results."""

import re
import sqlite3
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import events
from pyrqlite._sql.in_lists import pad_lists, parse_padded
from pyrqlite._sql.statement import parse

SCHEMA = """
CREATE TABLE book (id INTEGER PRIMARY KEY, pages INT CHECK (pages >= 0), sequel INT REFERENCES book);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 90)
INSERT INTO book SELECT i, i, nullif(i - 1, 0) FROM n;
"""
MARKS, KEYS = ", ".join("?" * 33), list(range(1, 34))
STATEMENTS: list[tuple[str, list[Any]]] = [
    (f"SELECT id FROM book WHERE id IN ({MARKS}) LIMIT ? /* trace */", [*KEYS, 40]),
    (
        f"SELECT id FROM book WHERE id IN ({MARKS}) AND pages + ? NOT IN ({MARKS})",
        [*KEYS, 5, *KEYS],
    ),
    (f"SELECT id FROM book WHERE id NOT IN ({MARKS})", [*KEYS[1:], None]),
    (f"SELECT * FROM (SELECT id in ({MARKS}) FROM book)", KEYS),
    (f"SELECT ' IN ({MARKS})' AS a, ?34 AS b", [*KEYS, 7]),
    (f"SELECT min({MARKS}) AS a", KEYS),
    (f"SELECT name FROM sqlite_master WHERE name IN ({MARKS})", [*KEYS[1:], "book"]),
    (f"SELECT id FROM book WHERE id IN ({MARKS})", KEYS[1:]),
    (f"UPDATE book SET pages = pages + ? WHERE id IN ({MARKS})", [1, *KEYS]),
    (f"UPDATE book SET pages = -1 WHERE id IN ({MARKS})", KEYS),
    (f"DELETE FROM book WHERE id IN ({MARKS})", KEYS),
    (f"DELETE FROM book WHERE id NOT IN ({MARKS}) RETURNING id", KEYS),
    ("SELECT * FROM book", []),
]


def results(connection: Any, *, foreign_keys: bool) -> list[object]:
    found: list[object] = []
    with closing(connection):
        if foreign_keys:
            connection.execute("PRAGMA foreign_keys = ON")
        connection.executescript(SCHEMA)
        for sql, values in STATEMENTS:
            try:
                cursor = connection.execute(sql, values)
            except (sqlite3.Error, pyrqlite.Error) as error:
                found.append(str(error))
            else:
                names = [column[0] for column in cursor.description or ()]
                found.append((names, cursor.fetchall()) if names else cursor.rowcount)
        connection.commit()
    return found


def test_results_in_autocommit_mode(url: str) -> None:
    expected = results(sqlite3.connect(":memory:"), foreign_keys=False)
    connection = pyrqlite.connect(url, autocommit=True)
    assert results(connection, foreign_keys=False) == expected


def test_results_of_the_sqlite3_interface_with_foreign_keys(fk_server: str) -> None:
    expected = results(sqlite3.connect(":memory:"), foreign_keys=True)
    assert results(pyrqlite.sqlite3.connect(fk_server), foreign_keys=True) == expected


def test_events_and_conflicts_show_the_original_sql(
    url: str, connection: pyrqlite.Connection
) -> None:
    connection.executescript(SCHEMA)
    sql, calls = f"SELECT pages FROM book WHERE id IN ({MARKS})", list[events.Call]()
    with closing(pyrqlite.connect(url)) as reader:
        events.listeners.append(calls.append)
        try:
            reader.execute(sql, KEYS)
        finally:
            events.listeners.remove(calls.append)
        reader.execute("UPDATE book SET pages = 0 WHERE id = 90")
        connection.execute("UPDATE book SET pages = 0 WHERE id = 33")
        with pytest.raises(pyrqlite.SerializationError) as caught:
            reader.commit()
    assert calls[-1].statement == caught.value.statement == sql


def test_similar_lengths_share_a_statement() -> None:
    texts = (f"DELETE FROM book WHERE id in ({','.join('?' * n)})" for n in range(128, 256))
    assert len(set(map(parse_padded, texts))) == 8


def test_a_large_value_is_not_repeated() -> None:
    assert pad_lists(f"DELETE FROM book WHERE id IN ({MARKS})", [bytes(2000)] * 33) is None


def test_comments_share_a_statement() -> None:
    assert parse("SELECT id FROM book /* 1 */") is parse("-- 2\nSELECT id FROM book;")


def test_a_long_list_of_keys_in_a_transaction(fk_server: str) -> None:
    """The keys are loaded together: no trigger fires, and neither a deleted row nor a missing key appears."""
    trigger = "CREATE TRIGGER added AFTER INSERT ON book BEGIN SELECT raise(ABORT, 'fired'); END;"
    update, found = f"UPDATE book SET pages = pages + 1 WHERE id IN ({','.join('?' * 300)})", []
    connection: Any
    for connection in (sqlite3.connect(":memory:"), pyrqlite.sqlite3.connect(fk_server)):
        with closing(connection):
            connection.execute("PRAGMA foreign_keys = ON")
            connection.executescript(SCHEMA + trigger)
            connection.execute("DELETE FROM book WHERE id = 90")
            connection.execute("SAVEPOINT attempt")
            undone = connection.execute(update, list(range(10, 310))).rowcount
            connection.execute("ROLLBACK TO attempt")
            count = connection.execute(update, list(range(20, 320))).rowcount
            found.append((undone, count, connection.execute("SELECT * FROM book").fetchall()))
            connection.commit()
    assert found[0] == found[1]


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT title FROM search WHERE rowid IN ({MARKS}) AND search MATCH 'sea'",
        f"DELETE FROM search WHERE rowid IN ({MARKS}) AND search MATCH 'sea'",
    ],
    ids=["read", "write"],
)
def test_the_dry_run_warning_shows_the_original_sql(
    connection: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch, sql: str
) -> None:
    monkeypatch.setattr("pyrqlite._transaction.dry_run_cost._MAX_REPEATED", 1)
    monkeypatch.setattr("pyrqlite._transaction.dry_run_cost._MAX_REPETITIONS", 1)
    connection.execute("CREATE VIRTUAL TABLE search USING fts5(title)")
    connection.execute("BEGIN")
    connection.execute("INSERT INTO search VALUES ('the sea')")
    with pytest.warns(pyrqlite.PerformanceWarning, match=re.escape(sql)):
        connection.execute(sql, KEYS)
    connection.rollback()


def test_the_lock_wait_warning_shows_the_original_sql(connection: pyrqlite.Connection) -> None:
    connection.executescript(SCHEMA)
    sql = f"SELECT DISTINCT pages FROM book WHERE id IN ({MARKS})"
    connection.execute("BEGIN")
    with pytest.warns(pyrqlite.PerformanceWarning, match=re.escape(sql)):
        connection.execute(f"{sql} FOR UPDATE SKIP LOCKED", KEYS)
    connection.rollback()


def test_a_conflict_of_a_failed_write_shows_the_original_sql(
    url: str, connection: pyrqlite.Connection
) -> None:
    connection.executescript(SCHEMA)
    sql = f"UPDATE book SET pages = pages - 2 WHERE id IN ({MARKS})"
    with closing(pyrqlite.connect(url)) as writer:
        with pytest.raises(pyrqlite.IntegrityError):
            writer.execute(sql, KEYS)
        writer.execute("UPDATE book SET pages = 0 WHERE id = 90")
        connection.execute("UPDATE book SET pages = 5 WHERE id = 1")
        with pytest.raises(pyrqlite.SerializationError) as caught:
            writer.commit()
    assert caught.value.statement == sql
