"""A commit queues the next waiter of its process for the database lock."""

import pytest

from pyrqlite import Connection
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.state.lock_queue import Ticket
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transport.sans_io import Request
from pyrqlite.hooks import transaction_hooks
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import Clock, keep

io_mode = sync_only


@pytest.fixture
def holder(client: Connection, clock: Clock) -> Connection:
    """A connection that commits as soon as another connection waits for its lock."""
    for _ in range(2):
        client.commit()
        client.execute("BEGIN IMMEDIATE")
        client.execute("INSERT INTO t (a) VALUES (1)")
    clock.each_round = client.commit
    return client


def test_commit_grants_the_lock(holder: Connection, other: Connection) -> None:
    sent = count_requests(other)
    other.execute("BEGIN IMMEDIATE")
    assert sent.paths == ["/db/execute"]
    assert query(other, "SELECT count(*) FROM t") == [(2,)]
    assert len(query(other, lock_tickets.HOLDER)) == 1


def test_other_process_is_not_overtaken(
    holder: Connection, other: Connection, clock: Clock
) -> None:
    other._run(send_repeatable(other._session, [lock_tickets.take(7, lock_tickets.WHOLE_DATABASE)]))
    other.execute("BEGIN IMMEDIATE")
    assert clock.now >= 3  # it had to evict that ticket
    assert query(other, f"SELECT name FROM {QUEUE} WHERE ticket = 7") == []


def test_late_waiter_does_not_trust_the_grant(
    holder: Connection, other: Connection, clock: Clock
) -> None:
    def commit_and_block() -> None:
        holder.commit()
        clock.now += 2

    clock.each_round = commit_and_block
    sent = count_requests(other)
    other.execute("BEGIN IMMEDIATE")
    assert sent.paths == ["/db/execute", "/db/query"]


def test_waiter_that_gave_up_leaves_no_ticket(holder: Connection, connect: Connect) -> None:
    queue = holder._session.database.locks
    waiter = queue.join(lock_tickets.WHOLE_DATABASE)

    def give_up(request: Request) -> None:
        queue.remove(waiter, is_deleted=True)

    count_requests(holder).before = give_up
    holder.commit()
    keep(holder)
    assert query(connect(), f"SELECT * FROM {QUEUE}") == []


def test_commit_after_a_lapse_grants_the_lock(
    client: Connection, other: Connection, clock: Clock
) -> None:
    transaction_hooks.allow_lock_lapse(client, True)
    client.execute("BEGIN")
    transaction_hooks.lock_database(client)
    client.execute("INSERT INTO t (a) VALUES (1)")
    clock.now += 11
    queue = client._session.database.locks
    waiters: list[Ticket] = []

    def join_behind_holder(request: Request) -> None:
        if not waiters:
            waiters.append(queue.join(lock_tickets.WHOLE_DATABASE))

    count_requests(client).before = join_behind_holder
    client.commit()
    assert waiters[0].is_handed_over
    queue.remove(waiters[0])
    assert query(other, "SELECT count(*) FROM t") == [(1,)]
