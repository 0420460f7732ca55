"""After an exception from a signal handler, `rollback()` leaves a usable connection that holds no lock.

CPython runs signal handlers when a Python function starts and when a C function returns. A profile hook raises at
these points, one per run. The third kind of point, a loop's backward jump, is not visible to the hook.
"""

import gc
import inspect
import threading
import uuid
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from traceback import format_exception
from typing import Any
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import Connection, events
from pyrqlite._cluster.retry_policies import retries_unreachable
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.lock_queue import LocalQueue
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._plan.binding.used_tables import UsedTablesFinder
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._replica import replica_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._runner import run
from pyrqlite._runtime.logging import in_listener
from pyrqlite._sql.statement import parse
from pyrqlite._transport.dns import look_up
from pyrqlite._transport.http1 import ResponseParser
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.hooks import Attempts
from pyrqlite.node import EMBEDDED, Node
from tests.support.interrupts import DRIVER, TimeLimitError, interrupts
from tests.support.replica_sites import wait_for_download
from tests.support.servers import RunningServer

# Python reports and then ignores an exception raised in a finalizer.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
STRIDES = pytest.mark.parametrize(
    "stride", [pytest.param(53, id="sample"), pytest.param(1, id="all", marks=pytest.mark.slow)]
)
SCHEMA = """
CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT UNIQUE, balance INT CHECK (balance > -1e9));
CREATE TABLE entry (id TEXT PRIMARY KEY, account INT REFERENCES account, day DEFAULT CURRENT_DATE);
INSERT INTO account VALUES (1, 'ann', 0), (2, 'bob', 0);
"""


@pytest.fixture(autouse=True)
def no_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the renewal thread from deleting tickets, which would race with the checks or hide a leak."""
    monkeypatch.setattr("pyrqlite._base.lease_renewal.run", lambda flow, _: flow.close())


def transfer(connection: Connection) -> None:
    connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 1")
    connection.execute("INSERT INTO entry (id, account) VALUES (?, 1)", [uuid.uuid4().hex])
    connection.execute("UPDATE account SET balance = balance - 1 WHERE id = 2")


def transfer_under_lock(connection: Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")
    transfer(connection)
    connection.commit()


def row_locks(connection: Connection) -> None:
    with connection.transaction():
        connection.lock("payroll")
        connection.execute("SELECT * FROM account WHERE name = 'ann' FOR UPDATE")


def claim(connection: Connection) -> None:
    query = "SELECT * FROM account ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    assert pyrqlite.run_transaction(connection, lambda c: c.execute(query).fetchall())[0][0] == 1


def autocommit(connection: Connection) -> None:
    connection.execute("UPDATE account SET balance = balance WHERE id = 1 RETURNING name")
    connection.execute("SELECT * FROM account WHERE id = 1 FOR UPDATE NOWAIT")


def write_and_roll_back(connection: Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")
    with connection.transaction(), connection.pipeline():
        connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 1")
    connection.rollback()


def temp_table(connection: Connection) -> None:
    connection.execute("CREATE TEMP TABLE IF NOT EXISTS staging (id INTEGER PRIMARY KEY)")
    assert connection.execute("SELECT * FROM staging JOIN account USING (id)").fetchall() == []
    connection.execute("BEGIN")
    connection.execute("INSERT INTO staging SELECT id FROM account")
    assert connection.execute("SELECT id FROM staging").fetchall() == [(1,), (2,)]
    connection.rollback()


@STRIDES
@pytest.mark.parametrize(
    "task", [transfer_under_lock, row_locks, claim, autocommit, write_and_roll_back, temp_table]
)
@pytest.mark.own_process
def test_rollback_recovers(
    server: RunningServer, task: Callable[[Connection], None], stride: int
) -> None:
    check_recovery(server.url, task, stride)


@pytest.mark.slow
@pytest.mark.own_process
def test_rollback_recovers_with_foreign_keys(fk_server: str) -> None:
    check_recovery(fk_server, transfer_under_lock, 1)


def check_recovery(url: str, task: Callable[[Connection], None], stride: int) -> None:
    with closing(pyrqlite.connect(url, autocommit=True, lock_timeout=5)) as connection:
        connection.executescript(SCHEMA)
        transfer_under_lock(connection)
        task(connection)
        for error in interrupts(partial(task, connection), stride):
            try:
                raise error
            except type(error):
                connection.rollback()
            assert not connection.in_transaction
            assert retries_unreachable.get()
            assert not connection._session.database.locks.has_tickets()
            with connection.transaction():
                query = f"SELECT sum(balance), (SELECT count(*) FROM {QUEUE}) FROM account"
                [(total, tickets)] = connection.execute(query)
            assert total == 0
            # A request that was in flight may add its ticket after the rollback. Waiters evict such a ticket.
            if tickets and "blocking.py" in "".join(format_exception(error)):
                transfer_under_lock(connection)
                row_locks(connection)  # the database lock does not wait for a named lock
            else:
                assert not tickets


@STRIDES
@pytest.mark.own_process
def test_commit_after_an_interrupted_query_stores_or_raises(
    server: RunningServer, stride: int
) -> None:
    with closing(pyrqlite.connect(server.url)) as connection:
        connection.executescript(SCHEMA)
        connection.commit()
        read = partial(connection.execute, "SELECT balance FROM account WHERE id = 1")
        commits = 0
        for _ in interrupts(read, stride, partial(transfer, connection)):
            with suppress(pyrqlite.OperationalError):
                assert read().fetchall() == [(commits + 1,)]
                connection.commit()
                commits += 1
            connection.rollback()
            assert read().fetchall() == [(commits,)]
        connection.rollback()


@pytest.mark.own_process
def test_interrupted_first_use_of_a_schema_hides_no_trigger() -> None:
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.executescript("""
            CREATE TABLE stock (id INTEGER PRIMARY KEY, n);
            CREATE TABLE sale (item REFERENCES stock ON DELETE CASCADE);
            CREATE TRIGGER sold AFTER INSERT ON sale
            BEGIN UPDATE stock SET n = n - 1 WHERE id = new.item; END;
        """)
        schema = connection._run(current_schema(connection._session))
    assert schema is not None

    finders: list[UsedTablesFinder] = []
    first = parse("INSERT INTO sale VALUES (1)")
    second = parse("INSERT INTO sale VALUES (2)")
    for _ in interrupts(
        lambda: finders[-1].find(first), 1, lambda: finders.append(UsedTablesFinder(schema))
    ):
        used = finders[-1].find(second)
        assert used is not None
        assert used.written == {"sale", "stock"}


@pytest.mark.own_process
def test_interrupted_read_does_not_keep_the_replicas_mutex(
    server: RunningServer, tmp_path: Path
) -> None:
    path = tmp_path / "replica.db"
    with closing(pyrqlite.connect(server.url, autocommit=True, replica=path)) as connection:
        connection.executescript(SCHEMA)
        wait_for_download(connection)
        read = partial(connection.execute, "SELECT name FROM account WHERE id = 1")
        read()

        def use_mutex() -> None:
            replica_reader.release(replica_reader.acquire(str(path)))

        for _ in interrupts(read, 1, read):
            assert finishes_in_thread(use_mutex)


@pytest.mark.own_process
@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeLimitError])
def test_interrupt_does_not_change_later_calls_in_the_thread(kind: type[BaseException]) -> None:
    def task() -> None:
        with Attempts().attempt():
            connection.ping()

    events.listeners.append(lambda call: None)
    with closing(pyrqlite.connect(":memory:")) as connection:
        task()
        for error in interrupts(task, 1, kinds=(kind,)):
            # A context manager that was interrupted on exit finishes when its frame is released.
            error.__traceback__ = error.__context__ = None
            gc.collect()
            assert retries_unreachable.get()
            assert not Attempts.running()
            assert not in_listener.get()


@pytest.mark.own_process
def test_http_parser_preserves_the_exception_inside_an_except_block() -> None:
    response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n"
    try:
        raise LookupError
    except LookupError:
        errors = list(interrupts(lambda: ResponseParser(EMBEDDED).feed(response), 1))
    assert set(map(type, errors)) == {TimeLimitError, KeyboardInterrupt}


def test_interrupted_dns_lookup_does_not_block_later_lookups() -> None:
    node = Node("http", "localhost", 1)
    with (
        mock.patch("pyrqlite._transport.dns.start_thread", side_effect=TimeLimitError),
        pytest.raises(TimeLimitError),
    ):
        look_up(node)
    lookup = look_up(node)
    lookup.done.wait(10)
    assert ("127.0.0.1", 1) in lookup.addresses


@pytest.fixture
def also_in_threading(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also interrupt the standard library's synchronization code."""
    files = (*DRIVER, inspect.getfile(threading), inspect.getfile(Future))
    monkeypatch.setitem(globals(), "DRIVER", files)


def wait_briefly(wakeup: Wakeup[Any]) -> None:
    def flow() -> Flow[None]:
        yield Sleep(0, wakeup)

    run(flow(), mock.Mock())
    wakeup.done()


def finishes_in_thread(work: Callable[[], object]) -> bool:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(10)
    return not thread.is_alive()


@pytest.mark.usefixtures("also_in_threading")
@pytest.mark.own_process
def test_interrupted_reader_does_not_block_the_replica(tmp_path: Path) -> None:
    replica = ReplicaFreshness(str(tmp_path / "replica.db"), Capabilities())
    for _ in interrupts(lambda: wait_briefly(replica.ask(0)), 1):
        assert finishes_in_thread(replica.retire_poller)
    replica.close()


@pytest.mark.usefixtures("also_in_threading")
@pytest.mark.own_process
def test_interrupted_waiter_does_not_block_the_lock_holder() -> None:
    queue, names = LocalQueue(), frozenset({"lock payroll"})
    for _ in interrupts(
        lambda: wait_briefly(queue.join(names).removal), 1, partial(queue.join, names)
    ):
        assert finishes_in_thread(lambda: list(map(queue.remove, queue.tickets())))
