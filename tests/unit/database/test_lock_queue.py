"""Which tickets of a process block a waiter, and how often the waiter checks them."""

import json

import pytest

from pyrqlite._database.lock_waits import HEARTBEAT_SECONDS, Wait
from pyrqlite._database.state.lock_queue import LocalQueue, Ticket, find_local_ticket
from pyrqlite._database.system_tables.lock_tickets import WHOLE_DATABASE, named_lock, shared
from tests.support.canned_nodes import session

REPORT = named_lock("report")


def test_first_blocker_is_earlier_conflicting_and_not_the_waiters_own() -> None:
    queue = LocalQueue()
    queue.join(named_lock("mail"))
    own = queue.join(shared(REPORT))
    blocker = queue.join(shared(REPORT))
    waiter = queue.join(REPORT)
    queue.join(REPORT)
    assert queue.first_before(waiter, [own]) is blocker
    assert queue.before(waiter, [own]) == [blocker]

    queue.remove(blocker)
    assert queue.first_before(waiter, [own]) is None


def test_lapsed_lock_does_not_block_its_own_thread() -> None:
    queue = LocalQueue()
    ticket = queue.join(WHOLE_DATABASE)
    assert queue.is_locked_by_caller()

    ticket.lapses_at = 0.0
    assert not queue.is_locked_by_caller()


@pytest.mark.parametrize(
    ("is_optional", "holds_a_lock", "checks_often"),
    [(False, False, False), (True, False, True), (False, True, True)],
)
def test_far_waiter_checks_often_only_if_it_may_have_to_give_up(
    monkeypatch: pytest.MonkeyPatch, is_optional: bool, holds_a_lock: bool, checks_often: bool
) -> None:
    monkeypatch.setattr(Ticket, "is_of_caller", False)
    monkeypatch.setattr("pyrqlite._database.lock_waits.monotonic", lambda: 0.0)
    made = session(lock_timeout=60)
    queue = made.database.locks
    earlier = [queue.join(named_lock("mail"))] if holds_a_lock else []
    for _ in range(20):
        queue.join(REPORT)

    sleep = next(Wait(made, queue.join(REPORT, is_optional=is_optional), earlier).run())

    assert (sleep.seconds == HEARTBEAT_SECONDS) is checks_often


def test_delete_names_every_ticket_that_the_server_may_still_have() -> None:
    queue = LocalQueue()
    released = [queue.join(REPORT) for _ in range(40)]
    for ticket in released:
        queue.remove(ticket)

    _, ids = queue.take_deletes()
    assert set(json.loads(ids)) == {ticket.id for ticket in released}
    assert not queue.has_pending_deletes
    assert not any(find_local_ticket(ticket.id) for ticket in released)

    queue.remove(queue.join(REPORT))
    _, ids = queue.take_deletes()
    assert 1 < len(json.loads(ids)) < 20


def test_successor_that_has_given_up_is_deleted_after_the_commit() -> None:
    queue = LocalQueue()
    holder = queue.join(WHOLE_DATABASE)
    waiter = queue.join(WHOLE_DATABASE)
    assert queue.choose_successor(holder) is waiter
    queue.remove(waiter)
    queue.take_deletes()

    queue.remove(holder, is_deleted=True)

    assert queue.has_pending_deletes
    assert waiter.id in json.loads(queue.take_deletes()[1])
