"""Interrupting a statement with a progress handler or `interrupt()`."""

from __future__ import annotations

import itertools
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from pyrqlite import sqlite3
from tests.support.clients import count_requests
from tests.support.servers import RunningServer
from tests.support.sqlite3_comparison import Compare

# This query takes about a minute.
SLOW = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3e8) SELECT {}(max(i)) FROM n"


def stop_at_third_call(connection: sqlite3.Connection) -> None:
    calls = itertools.count(1)
    connection.set_progress_handler(lambda: next(calls) >= 3, 1000)


def interrupt_until_it_ends(connection: sqlite3.Connection, sql: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(connection.execute, sql)
        while not wait([running], 0.01).done:
            connection.interrupt()
    with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$") as caught:
        running.result()
    assert caught.value.sqlite_errorname == "SQLITE_INTERRUPT"


@pytest.mark.parametrize("function", ["abs", "in_python"])
def test_a_handler_ends_a_query(connection: sqlite3.Connection, function: str) -> None:
    connection.create_function("in_python", 1, abs)
    connection.execute("INSERT INTO empty VALUES (1)")
    stop_at_third_call(connection)
    with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$"):
        connection.execute(SLOW.format(function))
    connection.set_progress_handler(None, 1)
    connection.commit()
    assert connection.execute("SELECT * FROM empty").fetchall() == [(1,)]


def test_a_server_in_this_process_is_interrupted_too() -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        interrupt_until_it_ends(connection, SLOW.format("abs"))
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_another_thread_ends_a_query(connection: sqlite3.Connection) -> None:
    interrupt_until_it_ends(connection, SLOW.format("abs"))
    connection.interrupt()  # nothing is running, so the next statement is unaffected
    assert connection.execute("SELECT count(*) FROM log").fetchall() == [(3,)]


def test_the_wait_for_a_lock_ends(connection: sqlite3.Connection, server: RunningServer) -> None:
    connection.execute("BEGIN IMMEDIATE")
    with closing(sqlite3.connect(server.url, timeout=600)) as other:
        interrupt_until_it_ends(other, "DELETE FROM log")
        assert not other.in_transaction


def test_an_interrupted_write_ends_its_transaction(compare: Compare) -> None:
    # Cache the statement. Newer SQLite would stop during compilation and keep the transaction.
    compare(lambda connection: connection.execute("DELETE FROM log WHERE what > ''").rowcount)
    compare(lambda connection: connection.execute("INSERT INTO empty VALUES (1)"))
    compare(lambda connection: connection.set_progress_handler(lambda: True, 1))
    assert (
        compare(lambda connection: connection.execute("DELETE FROM log WHERE what > ''"))[1]
        == "interrupted"
    )
    compare(lambda connection: connection.set_progress_handler(None, 1))
    assert compare(lambda connection: connection.in_transaction) is False


def test_a_write_interrupted_in_flight_returns_its_result(connection: sqlite3.Connection) -> None:
    connection.isolation_level = None
    connection.execute("INSERT INTO empty VALUES (1)")
    sent = count_requests(connection)
    sent.before = lambda request: (
        connection.interrupt() if b"DELETE FROM log" in (request.body or b"") else None
    )
    assert connection.execute("DELETE FROM log").rowcount == 3


def test_an_instruction_limit_does_not_interrupt_small_queries(compare: Compare) -> None:
    compare(lambda connection: connection.set_progress_handler(lambda: True, 2_000_000_000))
    assert compare(lambda connection: connection.execute("SELECT count(*) FROM log"))[1] == [(3,)]
