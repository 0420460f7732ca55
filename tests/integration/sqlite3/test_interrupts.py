"""Interrupting a statement with a progress handler or `interrupt()`."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from itertools import islice

import pytest

from pyrqlite import sqlite3
from pyrqlite._facade.interrupts import Interrupts, ProgressMonitor
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite._transport.wakeup import Wakeup
from tests.support.guard_inputs import QUERY_TO_STOP
from tests.support.guard_inputs import stopped_queries as stopped_queries
from tests.support.meter import count_requests
from tests.support.proxy import SECONDS, Proxy
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

QUERY = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000) "
    "SELECT max({}(i)) AS highest FROM n"
)


@pytest.fixture
def proxy(connection: sqlite3.Connection, server: RunningServer) -> Iterator[Proxy]:
    """A proxy for the database that `connection` has filled."""
    with Proxy(server.url) as started:
        yield started


def interrupt_until_it_ends(connection: sqlite3.Connection, sql: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(connection.execute, sql)
        while not wait([running], 0.01).done:
            connection.interrupt()
    with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$") as caught:
        running.result()
    assert caught.value.sqlite_errorname == "SQLITE_INTERRUPT"


@pytest.mark.parametrize("function", ["abs", "in_python"])
def test_a_handler_ends_a_query(proxy: Proxy, function: str) -> None:
    began = proxy.stall_read("highest") if function == "abs" else threading.Event()
    with closing(sqlite3.connect(proxy.url)) as connection:
        connection.create_function("in_python", 1, lambda _: began.set())
        connection.execute("INSERT INTO empty VALUES (1)")

        connection.set_progress_handler(began.is_set, 1000)
        with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$"):
            connection.execute(QUERY.format(function))
        if function == "abs":
            assert proxy.abandoned.wait(SECONDS)

        connection.set_progress_handler(None, 1)
        connection.commit()
        assert connection.execute("SELECT * FROM empty").fetchall() == [(1,)]


@pytest.mark.usefixtures("stopped_queries")
def test_a_server_in_this_process_is_interrupted_too() -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        interrupt_until_it_ends(connection, QUERY_TO_STOP)
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_another_thread_ends_a_query(proxy: Proxy) -> None:
    arrived = proxy.stall_read("highest")
    with closing(sqlite3.connect(proxy.url)) as connection, ThreadPoolExecutor(1) as pool:
        running = pool.submit(connection.execute, QUERY.format("abs"))
        assert arrived.wait(SECONDS)
        connection.interrupt()
        with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$"):
            running.result()
        assert proxy.abandoned.wait(SECONDS)

        connection.interrupt()  # nothing is running, so the next statement is unaffected
        assert connection.execute("SELECT count(*) FROM log").fetchall() == [(3,)]


def test_the_wait_for_a_lock_ends(connection: sqlite3.Connection, server: RunningServer) -> None:
    connection.execute("BEGIN IMMEDIATE")
    with closing(sqlite3.connect(server.url, timeout=10)) as other:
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


@pytest.mark.every_case
@pytest.mark.parametrize("ends_by", ["interrupt", "wakeup"])
def test_a_wait_is_one_sleep(ends_by: str) -> None:
    interrupts = Interrupts()
    wakeup: Wakeup[None] = Wakeup()

    def wait_for_lock() -> Flow[None]:
        yield Sleep(600, wakeup)

    flow = ProgressMonitor(interrupts).watch(wait_for_lock())
    sleep = next(flow)
    assert sleep.seconds > 300
    assert not sleep.wakeup.done()

    if ends_by == "interrupt":
        interrupts.interrupt()
    else:
        wakeup.set_result(None)
    assert sleep.wakeup.done()
    with pytest.raises(sqlite3.OperationalError if ends_by == "interrupt" else StopIteration):
        next(flow)
    assert not interrupts.sleepers


def test_an_interrupt_ends_a_lock_wait(
    connection: sqlite3.Connection, server: RunningServer
) -> None:
    connection.execute("INSERT INTO empty VALUES (1)")
    with closing(sqlite3.connect(server.url, timeout=60)) as waiter:
        interrupt_until_it_ends(waiter, "INSERT INTO empty VALUES (2)")


def test_a_handler_is_called_during_a_long_wait() -> None:
    interrupts = Interrupts()
    interrupts.handler = iter([False, False, True]).__next__
    interrupts.instructions = 10

    def wait_for_lock() -> Flow[None]:
        yield Sleep(600)

    sleeps: list[Sleep] = []
    with pytest.raises(sqlite3.OperationalError, match=r"^interrupted$"):
        sleeps.extend(islice(ProgressMonitor(interrupts).watch(wait_for_lock()), 100_000))

    assert max(sleep.seconds for sleep in sleeps) < 1
