"""Row locks wait for the database lock, but the database lock never waits for row locks."""

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transaction.lock_policy import MAX_TICKETS
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only
ROW = "SELECT a FROM t WHERE id = {} FOR UPDATE"


@pytest.fixture(autouse=True)
def rows(other: Connection) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 1), (2, 1)")


def double(connection: Connection, key: int) -> None:
    [(a,)] = query(connection, ROW.format(key))
    connection.execute("UPDATE t SET a = ? WHERE id = ?", [a * 2, key])


@PROCESSES
@pytest.mark.parametrize("first", ["rows", "database"])
def test_second_locker_waits_and_both_commit(
    first: str, process: int, client: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect(process=process)
    if first == "database":
        client.execute("BEGIN IMMEDIATE")
    double(client, 1)
    clock.each_round = lambda: keep(client) if clock.now < 3 else client.commit()
    if first == "rows":
        two.execute("BEGIN IMMEDIATE")
    double(two, 1)
    two.commit()
    assert clock.now == 3
    assert query(other, "SELECT a FROM t WHERE id = 1") == [(4,)]
    assert query(other, f"SELECT * FROM {QUEUE}") == []


@PROCESSES
def test_database_lock_does_not_wait_for_row_locks(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    two = connect(process=process)
    two.execute("BEGIN IMMEDIATE")
    double(two, 2)
    two.commit()
    client.commit()
    assert (clock.now, query(client, "SELECT a FROM t")) == (0, [(2,), (2,)])


@PROCESSES
def test_second_row_lock_also_waits_for_database_lock(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    two = connect(process=process)
    two.execute("BEGIN IMMEDIATE")
    double(two, 2)
    clock.each_round = lambda: keep(two) if clock.now < 4 else two.commit()
    double(client, 2)
    client.commit()
    assert (clock.now, query(client, "SELECT a FROM t")) == (4, [(2,), (4,)])


@PROCESSES
def test_database_lock_is_reacquired_after_row_wait(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    two = connect(process=process)
    two.execute("BEGIN IMMEDIATE")
    clock.each_round = client.commit
    assert query(two, ROW.format(1)) == [(2,)]
    clock.each_round = lambda: keep(two)
    with pytest.raises(OperationalError, match="database is locked"):
        connect(autocommit=True, lock_timeout=1).execute("DELETE FROM t WHERE id = 2")


@PROCESSES
def test_database_lock_holder_that_has_read_fails_at_a_locked_row(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    clock.each_round = lambda: keep(client)
    two = connect(process=process)
    two.execute("BEGIN IMMEDIATE")
    double(two, 2)
    with pytest.raises(SerializationError, match="deadlock"):
        double(two, 1)

    two.rollback()
    client.commit()
    assert query(two, "SELECT a FROM t") == [(2,), (1,)]


def test_database_lock_holder_that_has_read_evicts_a_dead_holder(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    two = connect(process=1)
    two.execute("BEGIN IMMEDIATE")
    double(two, 2)
    double(two, 1)
    two.commit()
    assert query(two, "SELECT a FROM t") == [(2,), (2,)]


@PROCESSES
@pytest.mark.every_case
@pytest.mark.parametrize("earlier", [MAX_TICKETS, MAX_TICKETS + 3])
def test_long_loop_waits_and_keeps_its_rows(
    earlier: int,
    process: int,
    client: Connection,
    other: Connection,
    connect: Connect,
    clock: Clock,
) -> None:
    keys = range(3, earlier + 3)
    other.executemany("INSERT INTO t(id, a) VALUES (?, 1)", [[key] for key in keys])
    two = connect(process=process)
    double(two, 1)
    for key in keys:
        double(client, key)
    claimed = []

    def claim_and_commit() -> None:
        clock.each_round = lambda: keep(client)
        claimed.extend(
            query(connect(process=2, autocommit=True), "SELECT id FROM t FOR UPDATE SKIP LOCKED")
        )
        two.commit()

    clock.each_round = claim_and_commit
    double(client, 1)
    client.commit()

    assert claimed == [(2,)]
    assert query(other, "SELECT a FROM t WHERE id = 1") == [(4,)]
    assert query(other, f"SELECT * FROM {QUEUE}") == []


@PROCESSES
def test_two_loops_do_not_wait_for_each_other(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    two = connect(process=process)
    double(two, 2)
    for key in range(3, MAX_TICKETS + 4):
        client.execute(ROW.format(key))
    double(client, 1)
    client.commit()
    two.commit()
    assert clock.now == 0


def test_row_locks_of_dead_process_are_evicted(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    double(client, 1)
    double(connect(process=1), 1)
    assert clock.now == 3


def test_loop_that_waits_twice_locks_each_row_once(
    client: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    keys = range(3, MAX_TICKETS + 6)
    other.executemany("INSERT INTO t(id, a) VALUES (?, 1)", [[key] for key in keys])
    holders = {1: connect(process=1), 2: connect(process=2)}
    for key, holder in holders.items():
        double(holder, key)
    for key in keys:
        double(client, key)

    for key, holder in holders.items():
        clock.each_round = holder.commit
        double(client, key)

    tickets = client._session.transaction.lock.tickets
    names = [name for ticket in tickets for name in ticket.names]
    assert [names.count(f"t:{key} [{key}]") for key in keys] == [1] * len(keys)
    client.commit()
    assert query(other, "SELECT a FROM t WHERE id < 3") == [(4,), (4,)]


def test_loop_with_too_many_rows_to_keep_fails_at_a_locked_row(
    client: Connection, connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._database.leases._MAX_KEPT_NAMES", 0)
    two = connect(process=1)
    double(two, 1)
    clock.each_round = lambda: keep(two)
    for key in range(2, MAX_TICKETS + 4):
        client.execute(ROW.format(key))

    with pytest.raises(SerializationError, match="cannot commit while"):
        double(client, 1)
