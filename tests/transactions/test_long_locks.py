"""A living transaction keeps its lock, and a dead one loses it.

Connections with different `max_redirects` share nothing, like those of two processes. The tests run the rounds
of the keeper themselves, and the clock of the waiters moves only when they sleep.
"""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, _lock_keeper, aio
from pyrqlite._database import lock_queue, locks
from pyrqlite._plan.driver_tables import QUEUE
from pyrqlite._runner import run
from pyrqlite._transport.io import Request, Sleep
from tests.fake_clock import FakeClock
from tests.rqlited import wait_until
from tests.servers import RunningServer
from tests.transactions.clients import Connect, counting, query
from tests.worlds import SYNC, World

INSERT = "INSERT INTO t(a) VALUES (1)"
PROCESSES = pytest.mark.parametrize("process", [-1, 8], ids=["same process", "other process"])


class Clock:
    """The time of waiters. `each_round` is called twice in each of its seconds."""

    def __init__(self) -> None:
        self.now = 0.0
        self.each_round: Callable[[], object] = lambda: None

    def sleep(self, seconds: float, wakeup: Future[None] | None = None) -> Sleep:
        before, self.now = self.now, self.now + max(seconds, 0.1)
        if int(before * 2) != int(self.now * 2):
            self.each_round()
        return Sleep(0)


@pytest.fixture
def world() -> World:
    return SYNC


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> Clock:
    made = Clock()
    times = SimpleNamespace(monotonic=lambda: made.now, perf_counter=lambda: made.now)
    times.time = time.time
    monkeypatch.setattr(locks, "time", times)
    monkeypatch.setattr(lock_queue, "time", times)
    monkeypatch.setattr(locks, "Sleep", made.sleep)
    return made


def keep(connection: Connection) -> None:
    """Run one round of the keeper of this connection's process."""
    session = connection.session
    queue = session.database.locks
    flow = _lock_keeper.keep_locks(session, queue.holders() | queue.abandoned)
    run(flow, session.cluster.transport.send)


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
    holder, waiter = connect(), connect(lock_timeout=6, max_redirects=process)
    clock.each_round = lambda: keep(holder)
    lock(holder)
    with pytest.raises(OperationalError, match="database is locked"):
        lock(waiter)
    assert 6 <= clock.now < 7
    holder.commit()
    lock(waiter)
    assert clock.now < 7


def test_waiters_that_give_up_at_once_overtake_only_the_dead(
    connect: Connect, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    waiter = connect(isolation_level="IMMEDIATE", lock_timeout=0.01, max_redirects=8)
    holder.execute(INSERT)
    for _ in range(3):
        keep(holder)
        clock.now += 100
        with pytest.raises(OperationalError, match="database is locked"):
            waiter.execute(INSERT)
    clock.now += 3
    waiter.execute(INSERT)


def test_a_holder_that_stops_answering_is_overtaken(connect: Connect, clock: Clock) -> None:
    holder, waiter = connect(isolation_level=""), connect(isolation_level="", max_redirects=8)
    clock.each_round = lambda: keep(holder) if clock.now < 5 else None
    holder.execute(INSERT)
    waiter.execute(INSERT)
    assert 6.5 < clock.now < 8
    waiter.commit()
    assert query(waiter, f"SELECT * FROM {QUEUE}") == []


def test_a_waiter_that_was_overtaken_waits_again(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    holder, waiter = connect(), connect(lock_timeout=3, max_redirects=8)
    holder.lock("report")
    [(name,)] = query(other, f"SELECT holder FROM {QUEUE}")

    def overtake_waiter() -> None:
        other.execute(f"DELETE FROM {QUEUE} WHERE holder <> ?", [name])
        keep(holder)

    clock.each_round = overtake_waiter
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.lock("report")


def test_a_stalled_cluster_does_not_count_against_the_holder(
    connect: Connect, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    waiter = connect(isolation_level="", lock_timeout=12, max_redirects=8)
    clock.each_round = lambda: keep(holder) if clock.now > 9 else None
    holder.execute(INSERT)

    def stall(_: Request) -> None:
        if 1.5 < clock.now < 8:
            clock.now = 8

    counting(waiter).before = stall
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.execute(INSERT)


def test_an_answer_that_comes_just_before_the_overtaking_counts(
    connect: Connect, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    waiter = connect(isolation_level="", lock_timeout=4, max_redirects=8)
    holder.execute(INSERT)
    counting(waiter).before = lambda sent: (
        keep(holder) if b"IN (SELECT" in (sent.body or b"") else None
    )
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.execute(INSERT)


@PROCESSES
def test_a_dropped_connection_loses_its_lock(
    process: int, server: RunningServer, connect: Connect, other: Connection, clock: Clock
) -> None:
    clock.each_round = lambda: keep(other)
    pyrqlite.connect(server.url, isolation_level="").execute(INSERT)
    connect(isolation_level="", lock_timeout=1, max_redirects=process).execute(INSERT)


@PROCESSES
def test_a_closed_event_loop_loses_its_lock(
    process: int, server: RunningServer, connect: Connect, other: Connection, clock: Clock
) -> None:
    async def begin() -> aio.AsyncConnection:
        connection = await aio.connect(server.url)
        await connection.lock("report")
        return connection

    clock.each_round = lambda: keep(other)
    waiter = connect(lock_timeout=3, max_redirects=process)
    with asyncio.Runner() as runner:
        holder = runner.run(begin())
        with pytest.raises(OperationalError, match="database is locked"):
            waiter.lock("report")
    before = clock.now
    waiter.lock("report")
    assert clock.now - before < 1
    assert holder.in_transaction


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_neither_keeps_nor_ends_the_lock_of_its_parent(one: Connection) -> None:
    one.lock("report")
    session = one.session
    assert session.transaction is not None
    if not (child := os.fork()):
        session.transaction.rollback()
        os._exit(len(session.database.locks.kept() | session.database.locks.abandoned))
    assert os.waitpid(child, 0)[1] == 0


@PROCESSES
def test_the_lock_after_a_conflict_keeps_nobody_waiting_for_long(
    process: int, connect: Connect, clock: Clock
) -> None:
    idle, waiter = connect(), connect(max_redirects=process)
    clock.each_round = lambda: keep(idle)
    idle.session.contended_names = lock_queue.named_lock("report")
    idle.execute("SELECT * FROM t")
    waiter.lock("report")
    assert 2 <= clock.now < 3


@PROCESSES
def test_the_lock_after_a_conflict_is_not_worth_a_long_wait(
    process: int, connect: Connect, other: Connection, clock: Clock
) -> None:
    holder, reader = connect(), connect(max_redirects=process)
    clock.each_round = lambda: keep(holder)
    holder.lock("report")
    tickets = query(other, f"SELECT * FROM {QUEUE}")
    reader.session.contended_names = lock_queue.named_lock("report")
    reader.execute("SELECT * FROM t")
    assert 3 <= clock.now < 4
    keep(holder)
    assert query(other, f"SELECT * FROM {QUEUE}") == tickets


def test_a_write_makes_the_lock_after_a_conflict_one_to_keep(
    connect: Connect, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    holder.session.has_conflicted = True
    holder.execute("BEGIN")
    holder.execute("SELECT * FROM t")
    holder.execute(INSERT)
    with pytest.raises(OperationalError, match="database is locked"):
        connect(isolation_level="", lock_timeout=5).execute(INSERT)


@PROCESSES
def test_a_write_waits_if_the_lock_after_a_conflict_was_overtaken(
    process: int, connect: Connect, clock: Clock
) -> None:
    idle = connect(isolation_level="", lock_timeout=5)
    idle.session.has_conflicted = True
    idle.execute("BEGIN")
    idle.execute("SELECT * FROM t")
    holder = connect(isolation_level="IMMEDIATE", max_redirects=process)
    holder.execute(INSERT)
    clock.each_round = lambda: keep(holder)
    with pytest.raises(OperationalError, match="database is locked"):
        idle.execute(INSERT)


def test_an_old_lock_after_a_conflict_is_kept_if_nobody_has_overtaken_it(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    holder = connect(isolation_level="")
    holder.session.has_conflicted = True
    holder.execute("BEGIN")
    holder.execute("SELECT * FROM t")
    tickets = query(other, f"SELECT * FROM {QUEUE}")
    [(name,)] = query(other, f"SELECT holder FROM {QUEUE}")
    other.execute(f"INSERT INTO {QUEUE} (name, holder) VALUES ('_pyrqlite_challenge 0', ?)", [name])
    clock.now += 2
    holder.execute(INSERT)
    assert query(other, f"SELECT * FROM {QUEUE}") == tickets


def test_the_lock_after_a_conflict_does_not_replace_a_named_one(
    connect: Connect, clock: Clock
) -> None:
    holder, waiter = connect(), connect(lock_timeout=1)
    holder.lock("report")
    waiter.session.contended_names = lock_queue.named_lock("another")
    waiter.execute("SELECT * FROM t")
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.lock("report")


def test_a_holder_that_nobody_waits_for_only_reads(one: Connection) -> None:
    one.lock("report")
    sent = counting(one)
    keep(one)
    assert sent.paths == ["/db/query"]


def test_one_thread_answers_for_all_transactions(
    connect: Connect, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_lock_keeper, "_ROUND_SECONDS", 0.01)
    before = set(threading.enumerate())
    holder = connect(max_redirects=11)
    for _ in range(3):
        holder.commit()
        holder.lock("report")
    (keeper,) = [each for each in {*threading.enumerate()} - before if "locks" in each.name]
    with pytest.raises(OperationalError, match="database is locked"):
        connect(lock_timeout=0).lock("report")
    wait_until(lambda: not query(other, str(lock_queue.challenged())), what="the answer")
    holder.commit()
    monkeypatch.setattr(_lock_keeper, "_IDLE_SECONDS", 0.0)
    wait_until(lambda: not keeper.is_alive(), what="the end of the thread")


@pytest.fixture
def fast_keeper(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let real threads keep the locks, and end them after the test. No waiter overtakes."""
    monkeypatch.setattr(_lock_keeper, "_ROUND_SECONDS", 0.01)
    monkeypatch.setattr(locks._LockTimer, "is_unanswered", lambda *_: False)
    monkeypatch.setattr(locks, "_CHALLENGE_PART", 0.01)
    before = set(threading.enumerate())
    yield
    monkeypatch.setattr(_lock_keeper, "_IDLE_SECONDS", 0.0)
    keepers = [each for each in {*threading.enumerate()} - before if "locks" in each.name]
    wait_until(lambda: not any(each.is_alive() for each in keepers), what="the end of the threads")


@pytest.mark.usefixtures("fast_keeper")
@PROCESSES
def test_a_connection_in_a_reference_cycle_loses_its_lock(
    process: int, server: RunningServer, connect: Connect
) -> None:
    waiter = connect(lock_timeout=30, max_redirects=process)
    thresholds = gc.get_threshold()
    gc.set_threshold(0)  # as in a process that is idle
    try:
        cycle: list[Any] = [pyrqlite.connect(server.url)]
        cycle[0].lock("report")
        cycle.append(cycle)
        del cycle
        waiter.lock("report")
    finally:
        gc.set_threshold(*thresholds)
    waiter.commit()


@pytest.mark.usefixtures("fast_keeper")
def test_the_thread_outlives_any_error(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    rounds: list[object] = []

    def fail(*arguments: object) -> None:
        rounds.append(arguments)
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(_lock_keeper, "keep_locks", fail)
    holder = connect()
    holder.lock("report")
    wait_until(lambda: len(rounds) > 1, what="another round")
    holder.commit()
