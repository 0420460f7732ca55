"""The holder of a migration lock may pause for longer than the holders of other locks."""

import pytest

from pyrqlite import Connection
from pyrqlite._database.system_tables import lock_tickets
from tests.support.clients import Connect
from tests.support.io_modes import sync_only
from tests.support.waiting import Clock

io_mode = sync_only
pytestmark = pytest.mark.every_case


@pytest.mark.parametrize(("name", "seconds"), [("alembic", 20), ("django migrate", 20), ("job", 2)])
def test_waiter_takes_over_from_a_silent_holder(
    client: Connection, connect: Connect, clock: Clock, name: str, seconds: int
) -> None:
    client.lock(name)

    assert connect(process=1).lock(name)
    assert seconds <= clock.now <= seconds + 2


@pytest.mark.parametrize(("seconds", "is_taken_over"), [(7, False), (21, True)])
@pytest.mark.usefixtures("clock")
def test_attempt_without_waiting(
    client: Connection,
    connect: Connect,
    monkeypatch: pytest.MonkeyPatch,
    seconds: int,
    is_taken_over: bool,
) -> None:
    start = lock_tickets.stamp()
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start)
    client.lock("alembic")
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start + seconds * 1000)

    assert connect(process=1).lock("alembic", wait=False) == is_taken_over


def test_new_waiter_counts_the_earlier_silence(
    client: Connection, connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = lock_tickets.stamp()
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start)
    client.lock("alembic")
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start + 15_000 + int(clock.now) * 1000)

    assert connect(process=1).lock("alembic")
    assert 5 <= clock.now <= 6


@pytest.mark.parametrize(("ahead", "seconds"), [(30, 2), (-30, 20)])
def test_waiter_with_a_wrong_clock(
    client: Connection,
    connect: Connect,
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    ahead: int,
    seconds: int,
) -> None:
    client.lock("alembic")
    start = lock_tickets.stamp()
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start + (ahead + int(clock.now)) * 1000)

    assert connect(process=1).lock("alembic")
    assert seconds <= clock.now <= seconds + 2


def test_new_holder_is_not_taken_for_silent_because_it_has_waited(
    client: Connection, connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = lock_tickets.stamp()
    monkeypatch.setattr(lock_tickets, "stamp", lambda: start + int(clock.now) * 1000)
    client.lock("alembic")
    second = connect(process=1)
    second.lock("alembic")
    granted_at = clock.now

    assert connect(process=2).lock("alembic")
    assert clock.now - granted_at >= 19
