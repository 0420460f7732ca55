"""The lease's rules, step by step on a simulated clock."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite._cli.single_instance import instance_lease
from pyrqlite._cli.single_instance.instance_lease import LOST, InstanceLease
from pyrqlite._cli.single_instance.lease_store import LeaseStore
from pyrqlite.hooks import connection_hooks, lease_hooks
from pyrqlite.options import make_options
from tests.support.clients import as_process
from tests.support.servers import RunningServer, reset_server

# The statements of format 1, which has no terms.
CREATE_1 = (
    "CREATE TABLE IF NOT EXISTS _pyrqlite_instance (id PRIMARY KEY, holder, beats) WITHOUT ROWID"
)
TAKE_1 = (
    "INSERT INTO _pyrqlite_instance VALUES (1, ?1, 0) ON CONFLICT DO UPDATE "
    "SET holder = ?1, beats = coalesce((beats | 1) + 1, 0) WHERE holder = ?2 AND beats IS ?3"
)
RELEASE_1 = "UPDATE _pyrqlite_instance SET beats = NULL WHERE holder = ?"


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def run(self, seconds: float, *steps: Callable[[], object]) -> None:
        """Advance by `seconds`, and take all steps after each half second."""
        for _ in range(round(seconds * 2)):
            self.now += 0.5
            for step in steps:
                step()


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(instance_lease, "now", lambda: clock.now)
    return clock


@pytest.fixture
def holder(server: RunningServer) -> InstanceLease:
    lease = InstanceLease(make_options(server.url))
    lease.try_to_acquire()
    assert lease.is_acquired
    return lease


@pytest.fixture
def waiter(server: RunningServer, holder: InstanceLease) -> InstanceLease:
    lease = InstanceLease(make_options(server.url))
    assert lease.try_to_acquire() == holder.name
    return lease


def send(server: RunningServer, *statements: Any) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        lease_hooks.write_beside_locks(connection, statements, 60)


def before_next_write(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    write = LeaseStore._write

    def delayed(store: LeaseStore, *statements: Any) -> None:
        monkeypatch.setattr(LeaseStore, "_write", write)
        action()
        write(store, *statements)

    monkeypatch.setattr(LeaseStore, "_write", delayed)


def test_heartbeats_keep_the_lease(
    clock: Clock, holder: InstanceLease, waiter: InstanceLease
) -> None:
    for _ in range(10):
        holder.send_heartbeat()
        clock.run(1, holder.read, waiter.try_to_acquire)

    assert holder.expiry == clock.now + 5.5
    assert not waiter.is_acquired


def test_holder_without_heartbeats_pauses_before_the_takeover(
    clock: Clock, holder: InstanceLease, waiter: InstanceLease
) -> None:
    clock.run(7, holder.read, waiter.try_to_acquire)
    assert not waiter.is_acquired
    assert holder.problem == "its heartbeats have not arrived"

    clock.run(0.5, holder.read, waiter.try_to_acquire)
    assert waiter.is_acquired
    assert holder.expiry <= clock.now - 0.5

    holder.read()
    assert holder.expiry == LOST


@pytest.mark.parametrize(("before", "after"), [(0, 6), (2, 4.5)], ids=["even", "odd"])
def test_holder_has_time_to_recover_after_an_outage(
    clock: Clock, holder: InstanceLease, waiter: InstanceLease, before: float, after: float
) -> None:
    clock.run(before, waiter.try_to_acquire)
    clock.run(40)
    assert holder.expiry < clock.now

    clock.run(after, waiter.try_to_acquire)
    holder.send_heartbeat()
    clock.run(0.5, waiter.try_to_acquire, holder.read)

    assert not waiter.is_acquired
    assert holder.expiry == clock.now + 5.5


def test_waiter_with_slow_reads_takes_over(clock: Clock, waiter: InstanceLease) -> None:
    for _ in range(6):
        clock.run(3)
        waiter.try_to_acquire()

    assert waiter.is_acquired


def test_holder_that_dies_before_it_has_a_term(clock: Clock, server: RunningServer) -> None:
    send(server, CREATE_1, [TAKE_1, "dead", None, None])
    waiter = InstanceLease(make_options(server.url))

    clock.run(7, waiter.try_to_acquire)
    assert not waiter.is_acquired
    clock.run(1, waiter.try_to_acquire)
    assert waiter.is_acquired


def test_lease_that_format_1_has_released(server: RunningServer) -> None:
    send(server, CREATE_1, [TAKE_1, "old", None, None], [RELEASE_1, "old"])

    lease = InstanceLease(make_options(server.url))
    lease.try_to_acquire()

    assert lease.is_acquired


def test_successor_with_a_slow_clock_has_a_higher_term(
    server: RunningServer, holder: InstanceLease, waiter: InstanceLease
) -> None:
    send(server, "UPDATE _pyrqlite_term SET term = 2 * term")
    holder.release()

    waiter.try_to_acquire()

    assert waiter.is_acquired
    assert waiter.term == 2 * holder.term + 1


def test_lost_lease_stays_lost(server: RunningServer, holder: InstanceLease) -> None:
    send(server, "UPDATE _pyrqlite_term SET term = term + 1")
    holder.read()
    send(server, "UPDATE _pyrqlite_term SET term = term - 1")
    holder.read()

    assert holder.expiry == LOST
    assert holder.problem == "its term has changed"


def test_reads_share_no_state_with_writes(
    holder: InstanceLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    databases = []

    def record(connection: pyrqlite.Connection[Any], *arguments: Any) -> list[Any]:
        databases.append(connection_hooks.database_key(connection))
        return []

    monkeypatch.setattr(lease_hooks, "read_beside_writes", record)
    monkeypatch.setattr(lease_hooks, "write_beside_locks", record)
    holder.read()
    holder.send_heartbeat()
    holder.send_heartbeat()

    assert databases[0] is not databases[1]
    assert databases[1] is databases[2]


def test_late_heartbeat_cancels_the_takeover(
    clock: Clock, holder: InstanceLease, waiter: InstanceLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock.run(7, waiter.try_to_acquire)

    before_next_write(monkeypatch, holder.send_heartbeat)
    clock.run(0.5, waiter.try_to_acquire, holder.read)

    assert not waiter.is_acquired
    assert holder.expiry == clock.now + 5.5


def test_request_that_queues_behind_a_heartbeat_has_no_effect(
    clock: Clock, holder: InstanceLease, waiter: InstanceLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is what happens at the end of a slow write."""
    before_next_write(monkeypatch, holder.send_heartbeat)
    clock.run(1.5, waiter.try_to_acquire, holder.read)

    assert holder.read().beats == 4
    assert holder.expiry == clock.now + 5.5


def test_slow_read_counts_from_when_it_was_sent(
    clock: Clock, holder: InstanceLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = lease_hooks.read_beside_writes
    sent_at = clock.now

    def slow_read(*arguments: Any) -> Any:
        clock.now += 4
        return read(*arguments)

    monkeypatch.setattr(lease_hooks, "read_beside_writes", slow_read)
    holder.read()

    assert holder.expiry == sent_at + 5.5


def test_release_lets_one_waiter_start_at_once(
    server: RunningServer,
    holder: InstanceLease,
    waiter: InstanceLease,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rival = InstanceLease(make_options(server.url))
    holder.release()
    holder.send_heartbeat()  # it was delayed

    before_next_write(monkeypatch, rival.try_to_acquire)
    assert waiter.try_to_acquire() == rival.name
    assert rival.is_acquired
    assert not waiter.is_acquired

    # Neither the loser nor the former holder can release the new lease.
    waiter.release()
    holder.release()
    assert rival.read().beats is not None


def test_simultaneous_first_start(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    first = InstanceLease(make_options(server.url))
    second = InstanceLease(make_options(server.url))

    before_next_write(monkeypatch, first.try_to_acquire)
    second.try_to_acquire()

    assert first.is_acquired
    assert not second.is_acquired


def test_term_that_is_stored_after_a_retry(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a slow cluster, each write is applied only after the next one has been sent."""
    write = LeaseStore._write
    queue: list[Any] = []

    def slow_write(store: LeaseStore, *statements: Any) -> None:
        if queue:
            write(store, *queue.pop())
        queue.append(statements)

    monkeypatch.setattr(LeaseStore, "_write", slow_write)
    lease = InstanceLease(make_options(server.url))
    for _ in range(4):
        lease.try_to_acquire()

    assert lease.is_acquired


def test_new_holder_does_not_wait_for_itself(
    server: RunningServer, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LeaseStore, "raise_term", lambda store, term: None)  # it is delayed
    lease = InstanceLease(make_options(server.url))

    clock.run(13, lease.try_to_acquire)

    assert lease.read().beats == 0
    assert not lease.is_acquired


def test_row_that_disappears(
    server: RunningServer, clock: Clock, holder: InstanceLease, waiter: InstanceLease
) -> None:
    reset_server(server.url)

    clock.run(0.5, holder.read, waiter.try_to_acquire)
    assert holder.expiry <= clock.now
    assert holder.problem == "its row has disappeared"

    clock.run(11.5, waiter.try_to_acquire)
    assert not waiter.is_acquired
    clock.run(0.5, waiter.try_to_acquire)
    assert waiter.is_acquired


def test_lease_ignores_the_database_lock_and_the_applications_options(
    server: RunningServer, clock: Clock
) -> None:
    lease = InstanceLease(
        make_options(f"{server.url}?deadline=0.000001&replica=/no/folder/copy.db")
    )

    with closing(pyrqlite.connect(server.url, autocommit=True, **as_process(1))) as locker:
        locker.execute("BEGIN IMMEDIATE")
        lease.try_to_acquire()
        lease.send_heartbeat()
        locker.execute("COMMIT")

    assert lease.read()[:2] == (lease.name, 4)


def test_node_without_peers_grants_no_lease(server: RunningServer) -> None:
    """It may be a wiped member of the cluster whose other nodes do not respond."""
    lease = InstanceLease(make_options(f"{server.url},127.0.0.1:1"))

    with pytest.raises(pyrqlite.OperationalError, match="alone in its cluster"):
        lease.try_to_acquire()

    assert lease.read().holder is None


def test_waiter_reports_each_reason_once(
    holder: InstanceLease, waiter: InstanceLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = iter([lambda: None, lambda: None, holder.release])
    monkeypatch.setattr("time.sleep", lambda seconds: next(events)())
    messages: list[str] = []

    waiter.acquire(messages.append)

    assert messages == [f"waiting, because {holder.name} may be running the application"]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "change",
    ["UPDATE _pyrqlite_instance SET holder = 'other'", "UPDATE _pyrqlite_term SET owner = 'other'"],
)
def test_either_row_can_end_the_lease(server, holder, change):
    send(server, change)

    holder.read()

    assert holder.expiry == LOST


def test_problem_is_that_of_the_last_read(holder, monkeypatch):
    def fail(*_):
        raise pyrqlite.NoLeaderError("no leader")

    with monkeypatch.context() as patch:
        patch.setattr(lease_hooks, "read_beside_writes", fail)
        with pytest.raises(pyrqlite.NoLeaderError):
            holder.read()
    assert holder.problem == "no leader"

    holder.read()
    assert holder.problem is None


def test_release_frees_the_lease_for_a_waiter_that_has_seen_it(holder, waiter):
    holder.release()

    assert waiter.try_to_acquire() == waiter.name


def test_waiter_wakes_when_its_next_step_is_due(clock, waiter, monkeypatch):
    def sleep(seconds):
        clock.now += seconds

    monkeypatch.setattr("time.sleep", sleep)
    started_at = clock.now

    waiter.acquire(print)

    assert clock.now - started_at == 1.25 + 6


def test_holder_keeps_its_term_if_a_waiter_asks_at_once(server, monkeypatch):
    raise_term = LeaseStore.raise_term

    def raise_and_ask(store, term):
        raise_term(store, term)
        store.ask(store.read())

    lease = InstanceLease(make_options(server.url))
    with monkeypatch.context() as patch:
        patch.setattr(LeaseStore, "raise_term", raise_and_ask)
        lease.try_to_acquire()
    assert not lease.is_acquired
    term = lease.term

    lease.try_to_acquire()

    assert lease.is_acquired
    assert lease.term == term


def test_tables_that_appear_during_a_read(server, monkeypatch):
    read = lease_hooks.read_beside_writes
    rival = InstanceLease(make_options(server.url))

    def read_before_the_rival(*arguments):
        monkeypatch.setattr(lease_hooks, "read_beside_writes", read)
        try:
            return read(*arguments)
        finally:
            rival.try_to_acquire()

    monkeypatch.setattr(lease_hooks, "read_beside_writes", read_before_the_rival)

    assert InstanceLease(make_options(server.url)).read().term == rival.term
