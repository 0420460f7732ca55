"""A loop of writes by key fetches its table once. That changes no result, and does not widen the read set."""

import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support import catalog
from tests.support.fake_clock import FakeClock
from tests.support.meter import measure
from tests.support.plain_http import send_once
from tests.support.properties import slow_except

Writer = Callable[[str], object]
RAISE = "UPDATE article SET stock = stock + 1 WHERE id = ?"
ADD = "INSERT INTO article (name, maker_id) VALUES ('new ' || ?, 1)"
LINES = """
CREATE TABLE bill (id INTEGER PRIMARY KEY);
CREATE TABLE line (bill INT REFERENCES bill, name TEXT COLLATE NOCASE, PRIMARY KEY (bill, name)) WITHOUT ROWID;
"""
LOOPS = {
    "update": [RAISE],
    "insert": [f"{ADD} RETURNING id"],
    "savepoints": ["SAVEPOINT s", ADD, "RELEASE s"],
    "text key": [
        "INSERT INTO document (id, name, maker_id) VALUES (printf('%032x', ?), 'n' || ?1, 1)"
    ],
    "old parents": ["INSERT INTO article_note (about) VALUES (?)"],
    "new parents": ["INSERT INTO bill VALUES (?)", "INSERT INTO line VALUES (?, 'a')"],
    "optimistic lock": [f"{RAISE} AND stock = 5"],
}


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    catalog.create(url, "article", 300, is_deferred=False)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        yield connection


@pytest.fixture(params=["driver", "http"])
def other(request: pytest.FixtureRequest, url: str) -> Iterator[Writer]:
    headers = {"Content-Type": "application/json"}
    if request.param == "http":
        yield lambda sql: send_once(url, "POST", "/db/execute", json.dumps([sql]).encode(), headers)
    else:
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            yield connection.execute


def loop(connection: Connection, *statements: str, last: int = 30) -> int:
    """Run the statements for each number from 1 to `last`, and return the number of read requests."""

    def work() -> None:
        for n in range(1, last + 1):
            for sql in statements:
                connection.execute(sql, (n,) if "?" in sql else ())

    cost = measure(work)
    return len(cost.requests) - cost.entries


def begin_with_copy(connection: Connection) -> None:
    connection.execute("BEGIN")
    assert loop(connection, RAISE) < 30


@pytest.mark.parametrize("name", slow_except(LOOPS, "insert"))
def test_loop_needs_few_reads(url: str, connection: Connection, name: str) -> None:
    catalog.create(url, "document", 1)
    connection.executescript(f"DELETE FROM document; {LINES}")
    with connection.transaction():
        assert loop(connection, *LOOPS[name], last=200) < 50


def test_integer_keys_may_be_strings(connection: Connection) -> None:
    def work() -> None:
        for n in range(1, 201):
            assert connection.execute(RAISE, (str(n),)).rowcount == 1

    with connection.transaction():
        assert len(measure(work).requests) < 50
    assert connection.execute("SELECT sum(stock = 6) FROM article").fetchall() == [(200,)]


def test_changes_to_other_rows_need_no_commit_retry(connection: Connection, other: Writer) -> None:
    begin_with_copy(connection)
    other("UPDATE article SET stock = 0 WHERE id = 298")
    assert connection.execute(f"{RAISE} AND stock = 5", (99,)).rowcount == 1
    other("DELETE FROM article WHERE id = 299")
    other("INSERT INTO article (id, name, maker_id) VALUES (400, 'other', 1)")
    cost = measure(connection.commit)
    assert (len(cost.requests), cost.entries) == (2, 1)
    assert connection.execute("SELECT sum(stock = 6) FROM article").fetchall() == [(31,)]


def test_query_sees_change_made_after_table_was_cached(
    connection: Connection, other: Writer
) -> None:
    begin_with_copy(connection)
    other("UPDATE article SET stock = 70 WHERE id = 99")
    connection.execute(RAISE, (99,))
    assert connection.execute("SELECT stock FROM article WHERE id = 99").fetchall() == [(71,)]
    connection.commit()


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("UPDATE article SET stock = stock + 1 WHERE id = 99 RETURNING stock", [(71,)]),
        ("UPDATE article SET stock = stock - 60 WHERE id = 99", []),
        ("UPDATE article SET stock = 1 WHERE name = 'moved'", []),
        ("INSERT INTO article (id, name, maker_id) VALUES (400, 'old 99', 1)", []),
    ],
)
def test_stale_table_cache_does_not_fail_a_write(
    connection: Connection, other: Writer, sql: str, rows: Any
) -> None:
    begin_with_copy(connection)
    other("UPDATE article SET stock = 70, name = 'moved' WHERE id = 99")
    cursor = connection.execute(sql)
    assert (cursor.fetchall() if rows else [], cursor.rowcount) == (rows, 1)
    connection.commit()


@pytest.mark.usefixtures("short_transactions")
def test_write_served_by_table_cache_is_validated(connection: Connection, other: Writer) -> None:
    begin_with_copy(connection)
    other("DELETE FROM article WHERE id = 99")
    assert connection.execute(RAISE, (99,)).rowcount == 1
    with pytest.raises(pyrqlite.SerializationError):
        connection.commit()
    connection.rollback()
    with connection.transaction():
        assert loop(connection, RAISE) >= 30


@pytest.mark.parametrize("cause", ["age", "lock"])
def test_table_cache_is_dropped_on_expiry_or_lock(
    connection: Connection, other: Writer, fake_clock: FakeClock, cause: str
) -> None:
    with connection.transaction():
        connection.lock("stock")  # creates the lock table
    begin_with_copy(connection)
    other("DELETE FROM article WHERE id = 99")
    if cause == "age":
        fake_clock.advance(6)
    else:
        connection.lock("stock")
    assert connection.execute(RAISE, (99,)).rowcount == 0
    connection.commit()


def test_large_table_stays_on_the_server(connection: Connection) -> None:
    connection.execute("UPDATE article SET created = hex(zeroblob(1500000)) WHERE id = 300")
    with connection.transaction():
        cost = measure(lambda: loop(connection, RAISE, last=150))
    assert len(cost.requests) <= 155
    assert sum(request.received_bytes for request in cost.requests) < 100_000


@pytest.mark.parametrize(
    "kind",
    slow_except(
        ["", "INT", "REAL", "UUID", "TEXT", "TEXT COLLATE NOCASE", "TEXT COLLATE RTRIM"], "REAL"
    ),
)
def test_keys_compare_as_in_sqlite(connection: Connection, kind: str) -> None:
    setup = f"""
        CREATE TABLE t (id INTEGER PRIMARY KEY, k {kind} UNIQUE, n);
        INSERT INTO t (k) VALUES (1), ('2'), (3.0), ('a'), ('b '), (x'63'), ('é'), ('d' || char(0) || 'x');
    """
    delete = "DELETE FROM t WHERE k IN (?, 'new 1')"
    connection.executescript(setup)
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(setup)
        for value in "1", "02", "3.0", 2, 3, "A", "b", b"c", "É", "d\0y":
            oracle.execute("INSERT INTO t (k) VALUES ('new 1')")
            connection.execute("BEGIN")
            loop(connection, "INSERT INTO t VALUES (100 + ?, 'new ' || ?1, 0)", last=21)
            # The DELETE always matches 'new 1', so only the table cache decides whether `value` matches.
            found = connection.execute(delete, (value,)).rowcount
            assert found == oracle.execute(delete, (value,)).rowcount, value
            connection.rollback()
            oracle.rollback()
