"""Wakeups and polling backoff while waiting for a lock."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyrqlite import Connection
from pyrqlite._database import lock_waits
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.state.lock_queue import LocalQueue, Ticket
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transport.sans_io import Flow, Request, Sleep
from pyrqlite._transport.wakeup import Wakeup
from tests.support.clients import Connect
from tests.support.meter import calls_of, count_requests
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer


class Sleeps(list[float]):
    """Records the duration of each sleep. Only sleeps that can be woken take real time."""

    def __init__(self) -> None:
        self.begun = threading.Event()

    def __call__(self, seconds: float, wakeup: Wakeup[None] | None = None) -> Sleep:
        self.append(seconds)
        self.begun.set()
        return Sleep(seconds if wakeup else 0, wakeup)


@pytest.fixture
def sleeps(monkeypatch: pytest.MonkeyPatch) -> Sleeps:
    recorded = Sleeps()
    monkeypatch.setattr(lock_waits, "Sleep", recorded)
    monkeypatch.setattr(lock_waits, "HEARTBEAT_SECONDS", 60.0)
    return recorded


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_waiter_of_the_same_process_is_woken(
    client: Connection, connect: Connect, sleeps: Sleeps, end: str
) -> None:
    waiter = connect(lock_timeout=60)
    client.lock("report")
    client.execute("INSERT INTO k VALUES ('a', 1)")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(waiter.lock, "report")
        assert sleeps.begun.wait(20)
        assert count_tickets(connect(autocommit=True)) == 1
        assert len(sleeps) == 1
        assert sleeps[0] > 20
        getattr(client, end)()
        waiting.result(20)


def count_tickets(connection: Connection) -> int:
    return len(connection.execute(f"SELECT * FROM {QUEUE}").fetchall())


@pytest.mark.usefixtures("fake_clock")
def test_a_waiter_of_another_process_backs_off(
    client: Connection, other: Connection, server: RunningServer, sleeps: Sleeps
) -> None:
    client.lock("report")
    client.rollback()
    other._run(send_repeatable(other._session, [lock_tickets.take(7, ["lock report"])]))

    def release_after_a_second(_: Request) -> None:
        if sum(sleeps) >= 1:
            send_once(server.url, "POST", "/db/execute", f'["DELETE FROM {QUEUE}"]'.encode())

    sent = count_requests(client)
    sent.before = release_after_a_second
    client.lock("report")
    assert 1 <= sum(sleeps) <= 1.1
    assert len(sent.requests) <= 20


def begin_wait(connection: Connection, name: str) -> tuple[Ticket, Flow[None], Sleep]:
    """Queue for a lock that this process holds, and return the waiter at its first sleep."""
    session = connection._session
    ticket = session.database.locks.join(frozenset(name))
    flow = lock_waits.Wait(session, ticket, ()).run()
    sleep = next(flow)
    assert isinstance(sleep, Sleep)
    return ticket, flow, sleep


def test_only_the_next_waiters_are_woken(client: Connection) -> None:
    queue = client._session.database.locks
    holder = queue.join(frozenset("ab"))
    sleeps = [begin_wait(client, name)[2] for name in "aab"]
    queue.remove(holder)
    assert [sleep.wakeup and sleep.wakeup.done() for sleep in sleeps] == [True, False, True]


def test_a_waiter_stays_when_the_waiter_ahead_gives_up(client: Connection) -> None:
    queue = client._session.database.locks
    holder = queue.join(frozenset("a"))
    ahead, _, _ = begin_wait(client, "a")
    _, flow, _ = begin_wait(client, "a")
    queue.remove(ahead)
    assert next(flow).wakeup is holder.removal


def test_a_waiter_far_back_does_little(client: Connection) -> None:
    queue = client._session.database.locks
    queue.join(frozenset("a"))
    with ThreadPoolExecutor(1) as pool:  # a waiter also watches the tickets of its own thread
        pool.submit(lambda: [queue.join(frozenset("a")) for _ in range(300)]).result()
    _, flow, sleep = begin_wait(client, "a")

    assert sleep.seconds > lock_waits.HEARTBEAT_SECONDS
    assert calls_of(lambda: next(flow)) < 100


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_process_does_not_wait_to_be_woken_by_its_parent() -> None:
    queue = LocalQueue()
    queue.join(frozenset("a"))
    if not (child := os.fork()):
        os._exit(queue.count(frozenset("a")))
    assert os.waitpid(child, 0)[1] == 0
    assert queue.count(frozenset("a"))
