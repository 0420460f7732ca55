"""A database lock that the application did not ask for lapses while its transaction is idle."""

import os
import socket
from collections.abc import Callable

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._transport.sans_io import Request
from pyrqlite.hooks import connection_hooks, transaction_hooks
from tests.support.clients import Connect, query, write_unless_locked
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only
ADD = "UPDATE t SET a = a + 10 WHERE id = 1"
READ = "SELECT a FROM t WHERE id = 1"


@pytest.fixture
def holder(client: Connection, other: Connection, clock: Clock) -> Connection:
    """A connection that has locked the database as a framework does."""
    other.execute("INSERT INTO t (id, a) VALUES (1, 0), (2, 0), (3, 0)")
    transaction_hooks.allow_lock_lapse(client, True)
    client.execute("BEGIN")
    transaction_hooks.lock_database(client)
    clock.each_round = lambda: keep(client)
    return client


@pytest.fixture
def is_locked(connect: Connect) -> Callable[[], bool]:
    impatient = connect(autocommit=True, lock_timeout=0)
    return lambda: not write_unless_locked(impatient, "DELETE FROM plain")


@PROCESSES
@pytest.mark.every_case
def test_waiter_goes_ahead_and_the_holder_commits(
    holder: Connection, connect: Connect, clock: Clock, process: int, is_locked: Callable[[], bool]
) -> None:
    holder.execute(ADD)
    connect(autocommit=True, process=process).execute(ADD)
    assert 10 <= clock.now <= 15
    assert query(holder, READ) == [(20,)]
    assert is_locked()
    holder.commit()
    assert query(holder, READ) == [(20,)]


@pytest.mark.every_case
@pytest.mark.parametrize("changed_row", [1, 2])
def test_lapsed_lock_delays_no_writer(
    holder: Connection,
    connect: Connect,
    clock: Clock,
    is_locked: Callable[[], bool],
    changed_row: int,
) -> None:
    holder.execute(f"{ADD} RETURNING a")
    clock.now = 11
    keep(holder)

    other_process = connect(autocommit=True, process=1)
    other_process.execute("UPDATE t SET a = 5 WHERE id = ?", [changed_row])
    assert clock.now == 11

    if changed_row == 1:
        with pytest.raises(SerializationError, match="was idle"):
            holder.execute(ADD)
    else:
        holder.execute(ADD)
        assert is_locked()
        holder.commit()
        assert query(other_process, READ) == [(20,)]


@pytest.mark.parametrize("sql", ["COMMIT", "DELETE FROM plain"])
def test_conflict_says_how_to_keep_the_lock(
    holder: Connection, other: Connection, sql: str
) -> None:
    holder.execute(READ)
    holder.execute("UPDATE t SET a = 1 WHERE id = 1")
    other.execute(ADD)
    with pytest.raises(SerializationError, match=r"was idle .* FOR UPDATE"):
        holder.execute(sql)
    assert query(other, READ) == [(10,)]


def test_row_in_the_sandbox_is_not_claimed_twice(holder: Connection, other: Connection) -> None:
    holder.execute("UPDATE t SET b = 'seen' WHERE id = 1")
    other.execute(ADD)
    assert query(holder, f"{READ} AND a = 0 FOR UPDATE") == []


def migrate(connection: Connection) -> None:
    with connection.migration():
        connection.execute("CREATE TABLE new (x)")


@pytest.mark.parametrize(
    "ask",
    [lambda holder: holder.execute(f"{READ} FOR UPDATE"), migrate, Connection._request_lock],
    ids=["row lock", "migration", "late attempt"],
)
def test_requested_lock_is_kept(
    holder: Connection, connect: Connect, ask: Callable[[Connection], object]
) -> None:
    ask(holder)
    holder.execute(ADD)
    with pytest.raises(OperationalError, match=f"process {os.getpid()} on {socket.gethostname()}"):
        connect(autocommit=True, process=1, lock_timeout=16).execute(ADD)


def test_fetches_from_a_stream_are_activity(
    holder: Connection, clock: Clock, is_locked: Callable[[], bool]
) -> None:
    for _ in connection_hooks.enable_streaming(holder.cursor()).execute("SELECT id FROM t"):
        clock.now += 6
        assert is_locked()
    assert clock.now == 18


def test_slow_request_is_not_idle_time(
    holder: Connection, clock: Clock, is_locked: Callable[[], bool]
) -> None:
    def delay(request: Request) -> None:
        clock.now += 30

    sent = count_requests(holder)
    sent.before = delay
    holder.execute(READ)
    sent.before = lambda request: None
    assert is_locked()
