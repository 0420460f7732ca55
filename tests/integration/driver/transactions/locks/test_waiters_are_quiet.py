"""Lock waiters write only to request a heartbeat or to respond to such a request.

Their poll interval adapts to the speed of the queue.
"""

import pytest

from pyrqlite import Connection, OperationalError
from pyrqlite._database import lock_waits
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._transport.sans_io import Sleep
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import Clock, keep

io_mode = sync_only
COUNTERS = f"SELECT ticket, beats FROM {QUEUE} ORDER BY number"


def send(connection: Connection, *wire_statements: WireStatement) -> None:
    connection._run(send_repeatable(connection._session, wire_statements))


def line_up(connection: Connection, count: int) -> None:
    """Queue `count` tickets for other processes, with IDs starting at 0."""
    connection.lock("report")  # creates the lock table
    connection.rollback()
    send(connection, *(lock_tickets.take(ticket, ["lock report"]) for ticket in range(count)))


def test_waiter_does_not_write_while_holder_sends_heartbeats(
    client: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    client.lock("report")
    waiter, seen = connect(process=1), set()

    def each_round() -> None:
        keep(client)
        keep(waiter)
        seen.add(query(other, COUNTERS)[1])
        if clock.now == 5:
            client.commit()

    clock.each_round, sent = each_round, count_requests(waiter)
    waiter.lock("report")
    assert len(seen) == 1
    assert sum(path != "/db/query" for path in sent.paths) == 1


def test_no_heartbeat_is_requested_while_queue_moves(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    """Each ticket has had no heartbeat for a long time when it reaches the front."""
    line_up(client, 8)
    waiter, ids = connect(process=1), iter(range(8))
    clock.each_round = lambda: send(client, lock_tickets.delete([next(ids)]))
    sent = count_requests(waiter)
    waiter.lock("report")
    assert sum(path != "/db/query" for path in sent.paths) == 1


@pytest.mark.parametrize(("ahead", "heartbeat_requests"), [(1, 1), (8, 0)])
def test_only_next_waiter_requests_heartbeat_from_slow_holder(
    ahead: int, heartbeat_requests: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    line_up(client, ahead)
    waiter, release = connect(process=1), lock_tickets.delete(range(ahead))
    clock.each_round = lambda: send(client, release) if clock.now == 1.5 else None
    sent = count_requests(waiter)
    waiter.lock("report")
    assert sum(path != "/db/query" for path in sent.paths) == 1 + heartbeat_requests


def test_waiter_answers_heartbeat_request(
    client: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    client.lock("report")
    seen: list[int] = []

    def ask() -> None:
        keep(client)
        _, (ticket, beats) = query(other, COUNTERS)
        seen.append(beats)
        send(other, lock_tickets.request_heartbeat([ticket]))

    clock.each_round = ask
    with pytest.raises(OperationalError, match="database is locked"):
        connect(process=1, lock_timeout=2).lock("report")
    assert len(set(seen)) == 4
    assert not any(map(lock_tickets.is_heartbeat_requested, seen))


@pytest.mark.parametrize("stamp", [0, 2**50], ids=["a clock behind", "a clock ahead"])
def test_only_unresponsive_tickets_are_evicted(
    stamp: int,
    client: Connection,
    other: Connection,
    connect: Connect,
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def send_heartbeat() -> None:
        if lock_tickets.is_heartbeat_requested(dict(query(other, COUNTERS))[1]):
            send(other, lock_tickets.heartbeat([1]))

    monkeypatch.setattr(lock_tickets, "stamp", lambda: stamp)
    line_up(client, 3)
    clock.each_round = send_heartbeat
    with pytest.raises(OperationalError, match="database is locked"):
        connect(process=1, lock_timeout=8).lock("report")
    assert query(other, f"SELECT ticket FROM {QUEUE}") == [(1,)]


@pytest.mark.parametrize(("hold_seconds", "max_polls"), [(0.005, 10), (0.05, 25), (0.2, 45)])
def test_a_long_queue_costs_few_polls_and_no_delay(
    hold_seconds: float,
    max_polls: int,
    client: Connection,
    connect: Connect,
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def sleep(seconds: float) -> Sleep:
        clock.now += seconds
        send(client, lock_tickets.delete_many(range(int(clock.now / hold_seconds))))
        return Sleep(0)

    line_up(client, 31)
    monkeypatch.setattr(lock_waits, "Sleep", sleep)
    waiter = connect(process=1)
    sent = count_requests(waiter)
    waiter.lock("report")
    assert len(sent.requests) <= max_polls
    assert 31 <= clock.now / hold_seconds < 32
