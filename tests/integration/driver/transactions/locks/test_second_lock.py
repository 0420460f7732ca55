"""A transaction that requests a second lock either acquires it or gets an error."""

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from tests.integration.driver.with_replica import replica_is_quick
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import PROCESSES, Clock, keep

has_replica = replica_is_quick
io_mode = sync_only
ROW = "SELECT a FROM t WHERE id = {} FOR UPDATE"


def lock(connection: Connection, what: str) -> None:
    if " " in what:
        connection.execute(what)
    else:
        connection.lock(what)


@PROCESSES
@pytest.mark.parametrize(
    ("first", "second"),
    [("a", "b"), (ROW.format(1), "b"), ("BEGIN IMMEDIATE", "b"), (ROW.format(2), ROW.format(1))],
)
def test_transaction_holds_both_locks_after_waiting(
    first: str, second: str, process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect(process=process, lock_timeout=6)
    lock(client, second)
    lock(two, first)
    clock.each_round = lambda: keep(client) if clock.now < 4 else client.rollback()
    lock(two, second)
    assert clock.now == 4
    clock.each_round = lambda: keep(two)
    client.execute("PRAGMA busy_timeout = 0")
    for target in (first, second):
        with pytest.raises(OperationalError, match="database is locked"):
            lock(client, target)
    client.rollback()
    two.execute("INSERT INTO k VALUES ('a', 1)")
    two.commit()
    assert query(client, f"SELECT * FROM {QUEUE}") == []


def test_second_row_lock_waits_in_the_process_without_polling(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect()
    lock(client, ROW.format(99))
    lock(two, ROW.format(1))
    sent, sent_while_waiting = count_requests(two), []

    def release() -> None:
        sent_while_waiting.append(sent.paths)
        client.rollback()

    clock.each_round = release
    lock(two, ROW.format(99))
    assert sent_while_waiting == [[]]


def test_relocking_held_lock_sends_no_request(client: Connection) -> None:
    client.lock("a")
    sent = count_requests(client)
    client.lock("A")
    assert sent.paths == []


def test_many_row_locks_escalate_to_database_lock(client: Connection, other: Connection) -> None:
    for key in range(30):
        client.execute(ROW.format(key))
    assert query(other, f"SELECT count(DISTINCT ticket), max(name = '*') FROM {QUEUE}") == [(11, 1)]


def test_after_a_timeout_the_first_lock_stays(
    client: Connection, connect: Connect, other: Connection, clock: Clock
) -> None:
    two = connect(lock_timeout=1)
    client.lock("b")
    two.lock("a")
    with pytest.raises(OperationalError, match="database is locked"):
        two.lock("b")
    assert query(other, f"SELECT name FROM {QUEUE} ORDER BY number") == [("lock b",), ("lock a",)]


@PROCESSES
@pytest.mark.parametrize(("has", "wants", "ends"), [("b", "a", True), ("a", "b", False)])
def test_only_one_side_of_a_deadlock_is_aborted(
    has: str,
    wants: str,
    ends: bool,
    process: int,
    client: Connection,
    connect: Connect,
    clock: Clock,
) -> None:
    two = connect(process=process, lock_timeout=5)
    client.lock(wants)
    two.lock(has)
    client._run(
        send_repeatable(client._session, [lock_tickets.take(7, lock_tickets.named_lock(has))])
    )
    clock.each_round = lambda: keep(client)
    with pytest.raises(OperationalError, match="database is locked") as caught:
        two.lock(wants)
    assert (isinstance(caught.value, SerializationError), clock.now) == (ends, 2 if ends else 5)
    assert two._session.transaction is not None
    assert two._session.transaction.lock.is_taken is not ends
