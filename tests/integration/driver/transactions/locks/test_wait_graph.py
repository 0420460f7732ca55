"""A lock holder overtakes the waiters that depend on it, and no others."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._database.system_tables import lock_tickets, wait_graph
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._protocol.messages import WireStatement
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only
ROW = "SELECT id FROM t WHERE id = ? FOR UPDATE"


class Queue:
    """The server's lock queue, simulated in a local SQLite database."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self.names: dict[int, frozenset[str]] = {}
        database.execute(f"CREATE TABLE {QUEUE} (ticket, name, number, beats, is_leaving)")

    def run(self, wire_statement: WireStatement) -> list[Any]:
        return self._database.execute(str(wire_statement[0]), wire_statement[1:]).fetchall()

    def request(self, client: int, *rows: int) -> int:
        ticket = (client << 32) + len(self.names)
        self.names[ticket] = frozenset({"%", "~t:", *(f"t:{row} [{row}]" for row in rows)})
        self.run(lock_tickets.take(ticket, self.names[ticket]))
        return ticket

    def poll(self, ticket: int) -> bool:
        self.run(wait_graph.overtake(ticket))
        return self.is_granted(ticket)

    def is_granted(self, ticket: int) -> bool:
        return len(self.run(lock_tickets.blockers(ticket, self.names[ticket]))) == 1


@pytest.fixture
def queue() -> Iterator[Queue]:
    with closing(sqlite3.connect(":memory:")) as database:
        yield Queue(database)


def test_a_large_ticket_is_not_overtaken_by_newcomers(queue: Queue) -> None:
    holder, large = queue.request(1, 1), queue.request(2, 1, 2, 3)
    queue.request(3, 0)
    assert not queue.poll(queue.request(3, 2))
    further = queue.request(1, 2)
    assert queue.poll(further)
    queue.run(lock_tickets.delete([holder, further]))
    assert queue.is_granted(large)


def test_the_database_lock_is_never_overtaken(queue: Queue) -> None:
    queue.request(1, 1)
    queue.request(2, 1, 2)
    queue.run(lock_tickets.take(7, lock_tickets.WHOLE_DATABASE))
    assert not queue.poll(queue.request(1, 2))


def test_clients_that_lock_in_order_finish_and_never_share_a_row(queue: Queue) -> None:
    chance = random.Random(0)
    for _ in range(15):
        todo = {client: sorted(chance.sample(range(9), 4)) for client in range(8)}
        held: dict[int, list[int]] = {client: [] for client in todo}
        waiting: dict[int, int] = {}
        for _ in range(100):
            for client in chance.sample(list(todo), len(todo)):
                if ticket := waiting.get(client):
                    assert not queue.run(wait_graph.is_deadlocked(ticket))
                    if (queue.poll if held[client] else queue.is_granted)(ticket):
                        held[client].append(waiting.pop(client))
                        assert all(
                            queue.is_granted(t) for tickets in held.values() for t in tickets
                        )
                elif rows := todo[client][: chance.randint(1, 3)]:
                    del todo[client][: len(rows)]
                    waiting[client] = queue.request(client + 1, *rows)
                else:
                    queue.run(lock_tickets.delete(held.pop(client)))
                    del todo[client]
        assert not todo


@PROCESSES
@pytest.mark.parametrize(("both", "second"), [("id IN (1, 2)", "id = 2"), ("a > 0", "a > 1")])
def test_a_waiter_does_not_block_its_holder(
    both: str,
    second: str,
    process: int,
    client: Connection,
    connect: Connect,
    other: Connection,
    clock: Clock,
) -> None:
    def finish() -> None:
        clock.each_round, before = lambda: None, clock.now
        assert query(client, f"SELECT id FROM t WHERE {second} FOR UPDATE") == [(2,)]
        assert clock.now == before
        client.execute("UPDATE t SET a = 9 WHERE id = 2")
        client.commit()

    other.execute("INSERT INTO t (id, a) VALUES (1, 1), (2, 2)")
    query(client, ROW, 1)
    clock.each_round = finish
    two = connect(process=process)
    assert query(two, f"SELECT a FROM t WHERE {both} ORDER BY id FOR UPDATE") == [(1,), (9,)]


def test_real_deadlock_raises(client: Connection, connect: Connect, clock: Clock) -> None:
    def close_the_cycle() -> None:
        clock.each_round = lambda: keep(client)
        with pytest.raises(SerializationError, match="deadlock"):
            query(two, ROW, 1)
        two.rollback()

    two = connect(process=1)
    query(client, ROW, 1)
    query(two, ROW, 2)
    clock.each_round = close_the_cycle
    query(client, ROW, 2)
    assert clock.now == 2.5


def test_a_long_wait_is_not_a_deadlock(client: Connection, connect: Connect, clock: Clock) -> None:
    two = connect(process=1, lock_timeout=4)
    query(client, ROW, 1)
    query(two, ROW, 2)
    waiters = two._session.database.locks
    waiter = waiters.join(waiters.tickets()[0].names)
    clock.each_round = lambda: keep(client)
    with pytest.raises(OperationalError, match="database is locked"):
        query(two, ROW, 1)
    waiters.remove(waiter)
    assert clock.now == 4
