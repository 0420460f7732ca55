"""A lock lasts while its holder sends heartbeats, and expires when they stop."""

import asyncio
import gc
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, aio
from pyrqlite._base import lease_renewal
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer
from tests.support.waiting import PROCESSES, Clock, keep

INSERT = "INSERT INTO t(a) VALUES (1)"
io_mode = sync_only


@PROCESSES
@pytest.mark.parametrize(
    "lock",
    [
        lambda connection: connection.execute("BEGIN IMMEDIATE"),
        lambda connection: connection.execute("SELECT a FROM t WHERE id = 1 FOR UPDATE"),
        lambda connection: connection.lock("report"),
    ],
    ids=["database", "row", "name"],
)
def test_a_living_holder_keeps_its_lock(
    lock: Callable[[Connection], object], process: int, connect: Connect, clock: Clock
) -> None:
    holder, waiter = connect(), connect(lock_timeout=6, process=process)
    clock.each_round = lambda: keep(holder)
    lock(holder)
    with pytest.raises(OperationalError, match="database is locked"):
        lock(waiter)
    assert 6 <= clock.now < 7
    holder.commit()
    lock(waiter)
    assert clock.now < 7


@pytest.mark.parametrize("level", ["IMMEDIATE", None, "AUTOCOMMIT"])
def test_waiter_times_out_only_after_seeing_a_heartbeat(
    level: str | None, connect: Connect, clock: Clock
) -> None:
    """Otherwise writers with short timeouts would never evict a dead holder."""
    holder = connect(isolation_level="")
    waiter = connect(isolation_level=level, lock_timeout=0, process=1)
    holder.execute(INSERT)
    clock.each_round = lambda: keep(holder)
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.execute(INSERT)
    assert clock.now == 0.5
    clock.each_round = lambda: None
    waiter.execute(INSERT)
    assert clock.now == 3.5


@pytest.mark.parametrize("level", ["", "AUTOCOMMIT"])
def test_dead_holders_are_evicted_together(
    level: str, client: Connection, connect: Connect, clock: Clock
) -> None:
    client.lock("report")
    dead = [lock_tickets.take(ticket, lock_tickets.WHOLE_DATABASE) for ticket in range(20)]
    client._run(send_repeatable(client._session, [*dead, lock_tickets.SET_LOCK_COUNTER]))
    connect(isolation_level=level).execute(INSERT)
    assert clock.now == 4


def test_unresponsive_holder_is_overtaken(connect: Connect, clock: Clock) -> None:
    holder, waiter = connect(isolation_level=""), connect(isolation_level="", process=1)
    clock.each_round = lambda: keep(holder) if clock.now < 5 else None
    holder.execute(INSERT)
    waiter.execute(INSERT)
    assert 7.5 <= clock.now <= 8
    waiter.commit()
    assert query(waiter, f"SELECT * FROM {QUEUE}") == []


def test_a_waiter_that_was_overtaken_waits_again(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    holder, waiter = connect(), connect(lock_timeout=3, process=1)
    holder.lock("report")
    [(name,)] = query(other, f"SELECT ticket FROM {QUEUE}")

    def overtake_waiter() -> None:
        other.execute(f"DELETE FROM {QUEUE} WHERE ticket <> ?", [name])
        keep(holder)

    clock.each_round = overtake_waiter
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.lock("report")


def test_last_moment_heartbeat_prevents_eviction(connect: Connect, clock: Clock) -> None:
    holder = connect(isolation_level="")
    waiter = connect(isolation_level="", lock_timeout=4, process=1)
    holder.execute(INSERT)
    count_requests(waiter).before = lambda sent: (
        keep(holder) if b"AND beats = ?" in (sent.body or b"") else None
    )
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.execute(INSERT)


@PROCESSES
def test_a_dropped_connection_loses_its_lock(
    process: int, server: RunningServer, connect: Connect, other: Connection, clock: Clock
) -> None:
    clock.each_round = lambda: keep(other)
    pyrqlite.connect(server.url, isolation_level="").execute(INSERT)
    connect(isolation_level="", lock_timeout=1, process=process).execute(INSERT)


@PROCESSES
@nodes_only  # `other` must have the same options as the holder
def test_a_closed_event_loop_loses_its_lock(
    process: int, server: RunningServer, connect: Connect, other: Connection, clock: Clock
) -> None:
    async def begin() -> aio.AsyncConnection:
        connection = await aio.connect(server.url)
        await connection.lock("report")
        return connection

    clock.each_round = lambda: keep(other)
    waiter = connect(lock_timeout=3, process=process)
    with asyncio.Runner() as runner:
        holder = runner.run(begin())
        with pytest.raises(OperationalError, match="database is locked"):
            waiter.lock("report")
    before = clock.now
    waiter.lock("report")
    assert clock.now - before < 1
    assert holder.in_transaction


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_process_neither_keeps_nor_ends_the_lock_of_its_parent(client: Connection) -> None:
    client.lock("report")
    session = client._session
    assert session.transaction is not None
    if not (child := os.fork()):
        session.transaction.rollback()
        os._exit(len(session.database.locks.tickets()) + session.database.locks.has_pending_deletes)
    assert os.waitpid(child, 0)[1] == 0


@PROCESSES
def test_idle_retry_lock_expires_quickly(process: int, connect: Connect, clock: Clock) -> None:
    idle, waiter = connect(), connect(process=process)
    clock.each_round = lambda: keep(idle)
    idle._session.retry_hints.contended_names = lock_tickets.named_lock("report")
    idle.execute("SELECT * FROM t")
    waiter.lock("report")
    assert 2 <= clock.now <= 3


@PROCESSES
def test_wait_for_retry_lock_is_short(
    process: int, connect: Connect, other: Connection, clock: Clock
) -> None:
    holder, reader = connect(), connect(process=process)
    clock.each_round = lambda: keep(holder)
    holder.lock("report")
    before = query(other, f"SELECT ticket, number FROM {QUEUE}")
    reader._session.retry_hints.contended_names = lock_tickets.named_lock("report")
    reader.execute("SELECT * FROM t")
    assert 3 <= clock.now < 4
    keep(holder)
    assert query(other, f"SELECT ticket, number FROM {QUEUE}") == before


def test_write_upgrades_retry_lock(connect: Connect, clock: Clock) -> None:
    holder = connect(isolation_level="")
    holder._session.retry_hints.has_conflicted = True
    holder.execute("BEGIN")
    holder.execute("SELECT * FROM t")
    holder.execute(INSERT)
    with pytest.raises(OperationalError, match="database is locked"):
        connect(isolation_level="", lock_timeout=5).execute(INSERT)


@PROCESSES
def test_write_waits_after_retry_lock_is_evicted(
    process: int, connect: Connect, clock: Clock
) -> None:
    idle = connect(isolation_level="", lock_timeout=5)
    idle._session.retry_hints.has_conflicted = True
    idle.execute("BEGIN")
    idle.execute("SELECT * FROM t")
    holder = connect(isolation_level="IMMEDIATE", process=process)
    holder.execute(INSERT)
    clock.each_round = lambda: keep(holder)
    with pytest.raises(OperationalError, match="database is locked"):
        idle.execute(INSERT)


def test_old_retry_lock_is_kept_unless_evicted(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    holder._session.retry_hints.has_conflicted = True
    holder.execute("BEGIN")
    holder.execute("SELECT * FROM t")
    before = query(other, f"SELECT ticket, number FROM {QUEUE}")
    clock.now += 2
    holder.execute(INSERT)
    assert query(other, f"SELECT ticket, number FROM {QUEUE}") == before


def test_retry_lock_does_not_replace_named_lock(connect: Connect, clock: Clock) -> None:
    holder, waiter = connect(), connect(lock_timeout=1)
    holder.lock("report")
    waiter._session.retry_hints.contended_names = lock_tickets.named_lock("another")
    waiter.execute("SELECT * FROM t")
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.lock("report")


def test_heartbeat_deletes_only_own_orphaned_tickets(
    client: Connection, other: Connection, clock: Clock
) -> None:
    client.lock("old")
    [(old,)] = query(other, f"SELECT ticket FROM {QUEUE}")
    client.commit()
    client.lock("report")
    restored = [
        lock_tickets.take(old, lock_tickets.WHOLE_DATABASE),
        lock_tickets.take(7, ["foreign"]),
    ]
    other._run(send_repeatable(other._session, [*restored, lock_tickets.SET_LOCK_COUNTER]))
    keep(client)
    found = query(other, f"SELECT name FROM {QUEUE} ORDER BY name")
    assert found == [("foreign",), ("lock report",)]
    other.execute(INSERT)
    assert clock.now == 0


def test_delayed_heartbeat_keeps_newer_tickets(client: Connection, other: Connection) -> None:
    late = client._session.database.locks.take_deletes()
    client.lock("report")
    other._run(send_repeatable(other._session, [late]))
    assert query(other, f"SELECT name FROM {QUEUE}") == [("lock report",)]


@pytest.fixture
def renewal_threads(
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Callable[[], list[threading.Thread]]]:
    """Use real lease renewal threads. Yield a function that lists them, and stop them afterwards."""
    monkeypatch.setattr(lease_renewal, "HEARTBEAT_SECONDS", 0.05)
    before = set(threading.enumerate())

    def running() -> list[threading.Thread]:
        return [thread for thread in set(threading.enumerate()) - before if "locks" in thread.name]

    yield running
    monkeypatch.setattr(lease_renewal, "_IDLE_SECONDS", 0.0)
    wait_until(lambda: not running(), what="the end of the threads")


def test_one_thread_renews_all_leases(
    connect: Connect, other: Connection, renewal_threads: Callable[[], list[threading.Thread]]
) -> None:
    holder = connect(process=1)
    for _ in range(3):
        holder.commit()
        holder.lock("report")
    assert len(renewal_threads()) == 1
    counters: set[object] = set()

    def has_beaten_twice() -> bool:
        counters.update(query(other, f"SELECT beats FROM {QUEUE}"))
        return len(counters) > 2

    wait_until(has_beaten_twice, what="two beats")
    holder.commit()


@PROCESSES
@nodes_only  # `other` must have the same options as the holder
def test_a_connection_in_a_reference_cycle_loses_its_lock_when_python_collects_it(
    process: int, server: RunningServer, connect: Connect, other: Connection, clock: Clock
) -> None:
    cycle: list[Any] = [pyrqlite.connect(server.url)]
    cycle[0].lock("report")
    cycle.append(cycle)
    del cycle
    gc.collect()
    clock.each_round = lambda: keep(other)
    connect(process=process).lock("report")
    assert clock.now < 1


@pytest.mark.usefixtures("renewal_threads")
def test_the_thread_outlives_any_error(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    rounds: list[object] = []

    def fail(*arguments: object) -> None:
        rounds.append(arguments)
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(lease_renewal, "send_heartbeat", fail)
    holder = connect(process=1)
    holder.lock("report")
    wait_until(lambda: len(rounds) > 1, what="another round")
    holder.commit()
