"""The lock of the database and the locks of rows wait for each other, and never in a circle."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._database.leases import MOST_TICKETS
from pyrqlite._database.state.session import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from tests.support.rqlited import wait_until
from tests.support.worlds import one_world
from tests.transactions.clients import Connect, counting, query
from tests.transactions.waiting import PROCESSES, Clock, keep

world = one_world
ROW = "SELECT a FROM t WHERE id = {} FOR UPDATE"


@pytest.fixture(autouse=True)
def rows(other: Connection) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 1), (2, 1)")


def double(connection: Connection, key: int) -> None:
    [(a,)] = query(connection, ROW.format(key))
    connection.execute("UPDATE t SET a = ? WHERE id = ?", [a * 2, key])


@PROCESSES
@pytest.mark.parametrize("first", ["rows", "database"])
def test_the_second_waits_and_both_commit(
    first: str, process: int, one: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect(max_redirects=process)
    if first == "database":
        one.execute("BEGIN IMMEDIATE")
    double(one, 1)
    clock.each_round = lambda: keep(one) if clock.now < 3 else one.commit()
    if first == "rows":
        two.execute("BEGIN IMMEDIATE")
    double(two, 1)
    two.commit()
    assert clock.now == 3
    assert query(other, "SELECT a FROM t WHERE id = 1") == [(4,)]
    assert query(other, f"SELECT * FROM {QUEUE}") == []


@PROCESSES
def test_writers_go_on_while_it_waits_for_rows(
    process: int, one: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    double(one, 1)
    sent = counting(other)

    def write() -> None:
        before = len(sent.requests)
        other.execute("UPDATE t SET a = 7 WHERE id = 2")
        assert not any(QUEUE.encode() in (each.body or b"") for each in sent.requests[before:])
        one.commit()

    clock.each_round = write
    two = connect(max_redirects=process)
    two.execute("BEGIN IMMEDIATE")
    assert query(two, "SELECT a FROM t") == [(2,), (7,)]


@pytest.mark.parametrize(("database", "row"), [(-1, -1), (8, -1), (8, 8), (8, 9)])
@pytest.mark.parametrize("keys", [[2], range(2, MOST_TICKETS + 3)], ids=["a row", "a loop"])
def test_a_holder_of_rows_passes_those_who_wait_for_it(
    keys: list[int], database: int, row: int, one: Connection, other: Connection, connect: Connect
) -> None:
    """The database waits for row 1, row 2 waits for the database, and the holder of row 1 asks for row 2."""
    waiters = connect(max_redirects=database), connect(max_redirects=row)

    def work(connection: Connection, begin: str) -> None:
        connection.execute(begin)
        double(connection, 2)
        connection.commit()

    def has_ticket(connection: Connection, name: str) -> bool:
        own = [each for each in connection.session.database.locks.tickets() if name in each.names]
        # Behind a ticket of its own process it does not go to the server.
        is_local = any(map(connection.session.database.locks.before, own))
        return is_local or bool(query(other, f"SELECT 1 FROM {QUEUE} WHERE name = ?", name))

    double(one, 1)
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(work, waiters[0], "BEGIN IMMEDIATE")
        wait_until(lambda: has_ticket(waiters[0], "&"), what="the database waits")
        second = pool.submit(work, waiters[1], "BEGIN")
        wait_until(lambda: has_ticket(waiters[1], "t:2"), what="the row waits")
        for key in keys:
            one.execute(ROW.format(key))
        double(one, 2)
        one.commit()
        first.result()
        second.result()
    assert query(other, "SELECT a FROM t") == [(2,), (8,)]


@PROCESSES
def test_two_loops_do_not_wait_for_each_other(
    process: int, one: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect(max_redirects=process)
    double(two, 2)
    for key in range(3, MOST_TICKETS + 4):
        one.execute(ROW.format(key))
    double(one, 1)
    one.commit()
    two.commit()
    assert clock.now == 0


@PROCESSES
def test_after_a_timeout_rows_do_not_wait_for_it(
    process: int, one: Connection, connect: Connect, clock: Clock
) -> None:
    double(one, 1)
    clock.each_round = lambda: keep(one)
    with pytest.raises(OperationalError, match="database is locked"):
        connect(max_redirects=process, lock_timeout=1).execute("BEGIN IMMEDIATE")
    double(connect(max_redirects=9), 2)
    assert clock.now == 1


def test_a_circle_by_way_of_a_name_ends(one: Connection, connect: Connect, clock: Clock) -> None:
    two = connect(max_redirects=8)
    double(one, 1)
    two.execute("BEGIN")
    two.lock("z")
    all_rows = two.session.database.locks.join(lock_tickets.ALL_ROWS)
    two.run(send_repeatable(two.session, [lock_tickets.take(all_rows.id, all_rows.names)]))
    clock.each_round = lambda: keep(two)
    with pytest.raises(SerializationError, match="deadlock"):
        one.lock("z")
    assert clock.now == 2


def test_the_rows_of_a_dead_process_are_evicted(
    one: Connection, connect: Connect, clock: Clock
) -> None:
    double(one, 1)
    connect(max_redirects=8).execute("BEGIN IMMEDIATE")
    assert clock.now <= 2.5
