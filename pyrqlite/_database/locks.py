"""Locks of transactions: wait for one, and release it. `_database/lock_queue.py` has the queue.

A lock that the program has asked for is kept as long as its connection lives. A lock that the driver takes after a
conflict is *optional*: the program knows nothing of it, so it causes no long wait on either side.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Sequence, Set
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database import lock_queue, versions
from pyrqlite._database.holds import LEASE_SECONDS, begin_hold
from pyrqlite._database.schema import current_schema
from pyrqlite._database.send_write import retry_missing_table
from pyrqlite._database.session import (
    Outcome,
    Session,
    lock_timeout,
    send_query,
    send_repeatable,
    send_statements,
)
from pyrqlite._plan.driver_tables import QUEUE, VERSIONS
from pyrqlite._protocol.endpoints import QUERY, REQUEST
from pyrqlite._protocol.errors import statement_error
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transport.io import Flow, RequestKind, Sleep
from pyrqlite.errors import Error, OperationalError, ProgrammingError

T = TypeVar("T")

# Who leaves a challenge open for longer may be gone. If not, its commit is validated like any other.
_LOCK_SECONDS = 2.0
# Who never waits for so long overtakes if the challenge is older. Else the lock of a dead one could stay for good.
_FORGOTTEN_SECONDS = 60.0
# As parts of `_LOCK_SECONDS`: the pause before each challenge, a request that shows a stalled cluster, and how long
# an optional lock is waited for while one holder stays first.
_CHALLENGE_PART, _STALL_PART, _OPTIONAL_PART = 0.25, 0.5, 1.5
# Nothing can wake another process. It asks after a pause for each holder ahead, which grows while the first stays.
_FIRST_PAUSE_SECONDS, _PAUSE_GROWTH, _LONGEST_PAUSE_SECONDS = 0.004, 1.5, 0.1


class _LockTimer:
    """Tells a waiter when to challenge the holder that is first, when to overtake it, and when to give up."""

    def __init__(self, session: Session, *, is_optional: bool) -> None:
        self._queue, self._cluster = session.database.locks, session.cluster
        self._timeout, self._is_optional = lock_timeout(session), is_optional
        self._began = time.monotonic()
        self._challenge_seen_at = -math.inf

    def _seconds_seen(self, holder_or_challenge: str) -> float:
        now = time.monotonic()
        return now - self._queue.first_since(holder_or_challenge, now)

    def _seconds_left(self) -> float:
        return math.inf if self._timeout is None else self._began + self._timeout - time.monotonic()

    def _is_over(self, first: str) -> bool:
        return self._seconds_left() < 0 or (
            self._is_optional and self._seconds_seen(first) > _LOCK_SECONDS * _OPTIONAL_PART
        )

    def has_expired(self, first: str) -> bool:
        """Return whether a holder of this process has had an optional lock for too long."""
        return self._seconds_seen(first) > _LOCK_SECONDS and first not in self._queue.kept()

    def is_challenge_due(self, first: str) -> bool:
        """Return whether to challenge a holder that has no open challenge."""
        quiet = min(self._seconds_seen(first), time.monotonic() - self._challenge_seen_at)
        return quiet > _LOCK_SECONDS * _CHALLENGE_PART or self._is_over(first)

    def is_unanswered(self, challenge: str) -> bool:
        """Return whether this challenge has been open for too long."""
        self._challenge_seen_at = time.monotonic()
        return self._seconds_seen(challenge) > _LOCK_SECONDS or (
            self._seconds_left() < 0 and lock_queue.age(challenge) > _FORGOTTEN_SECONDS
        )

    def pause(self, first: str, seconds: float) -> float | None:
        """Return how long to sleep, at most `seconds`; None to go on without the lock, if that is optional.

        Raises OperationalError after the timeout.
        """
        if self._seconds_left() < 0:
            error = statement_error("database is locked")  # programs compare the complete text
            error.add_note(
                f"Others had the lock for longer than lock_timeout, {self._timeout} s. "
                "Keep transactions short, or raise it."
            )
            raise error
        if self._is_optional and self._seconds_seen(first) > _LOCK_SECONDS * _OPTIONAL_PART:
            return None
        return max(min(seconds, self._seconds_left()), 0.0)

    def next_look(self, first: str) -> float:
        """Return in how many seconds to look at a holder of this process again, if nothing wakes the waiter."""
        left = _LOCK_SECONDS - self._seconds_seen(first)
        return left if left > 0 else _LOCK_SECONDS * _CHALLENGE_PART

    def excusing(self, flow: Flow[T]) -> Flow[T]:
        """Run a request of the waiter. If the cluster fails or stalls, the holder cannot answer either."""
        sent_at = time.perf_counter()
        result = yield from flow
        is_slow = time.perf_counter() - sent_at > _LOCK_SECONDS * _STALL_PART > 0
        if is_slow or self._cluster.failed_at > sent_at:
            self._queue.forget_challenges()
        return result


class Lock:
    """The one lock of a transaction. It saves conflicts; the commit is validated with or without it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        # The name on its tickets; None unless it is held or waited for.
        self.holder: str | None = None
        self._process = 0
        # Since when it is held, by monotonic(), if it is optional.
        self._optional_since: float | None = None
        # It has made all other writers wait, also those that ask for no lock.
        self.has_hold = False
        # Its name in the queue of this process, while the keeper renews its hold.
        self._lessee: str | None = None

    def hold(self) -> Flow[None]:
        """Make all other writers wait until `release`, but at most for a second."""
        self._note_hold()
        yield from self._begin_hold(0)

    def _begin_hold(self, seconds: int) -> Flow[None]:
        session = self._session
        with suppress(OperationalError):  # it only saves conflicts
            yield from retry_missing_table(session, VERSIONS, lambda: begin_hold(session, seconds))

    def _note_hold(self) -> None:
        self.has_hold, self._session.has_abandoned_hold = True, False
        self._process = os.getpid()

    def lease(self) -> Flow[None]:
        """Make all other writers wait until `release`, as long as the connection lives."""
        session = self._session
        if session.mode.like_sqlite3:  # later, a writer that waits for the hold might have it
            yield from self.acquire(frozenset({lock_queue.WHOLE_DATABASE}))
        self._note_hold()
        self._lessee = lock_queue.new_holder()
        session.database.locks.join(lock_queue.LEASE, self._lessee, session.is_alive)
        session.start_keeper(session)
        yield from self._begin_hold(LEASE_SECONDS)

    def acquire(self, names: frozenset[str], *, is_optional: bool = False) -> Flow[None]:
        """Wait until nobody else holds a lock of these names.

        Raises OperationalError, "database is locked", if that takes longer than the option `lock_timeout`.
        A holder that is dead is overtaken. If the lock is held already, this does not wait: to wait for a second
        one could lead to a deadlock.
        """
        session, queue = self._session, self._session.database.locks
        if not is_optional:
            yield from self._keep_optional(names)
        if self.holder is not None or not names:
            return
        holder = self.holder = lock_queue.new_holder()
        self._process = os.getpid()
        timer = _LockTimer(session, is_optional=is_optional)
        try:
            wakeup = queue.join(names, holder, session.is_alive)
            if not is_optional:
                queue.keep(holder, names)
            session.start_keeper(session)
            yield from release_locks(session)
            is_first = (yield from self._wait_in_process(holder, wakeup, timer)) and (
                yield from self._wait_in_cluster(names, holder, timer)
            )
        except BaseException as error:
            self.abandon()
            if isinstance(error, OperationalError) and error.sqlite_errorname == "SQLITE_BUSY":
                yield from release_locks(session)  # else the next waiter would wait for this one
            raise
        if not is_first:
            yield from self.release()
        elif is_optional:
            self._optional_since = time.monotonic()

    def _keep_optional(self, names: frozenset[str]) -> Flow[None]:
        """Keep an optional lock from now on if it has one of these names. If it was overtaken, give it up."""
        holder, since, queue = self.holder, self._optional_since, self._session.database.locks
        if holder is None or since is None:
            return
        if queue.keep(holder, names):
            self._optional_since = None
        is_held = holder in queue.holders()
        if (
            is_held
            and self._optional_since is None
            and time.monotonic() - since > _LOCK_SECONDS * _STALL_PART
        ):
            items = lock_queue.answer([holder]), lock_queue.count_tickets(holder)
            is_held = False
            with suppress(ProgrammingError):  # a restore has taken the table
                is_held = bool((yield from _send(self._session, *items))[1].check().values[0][0])
        if not is_held:
            self._abandon_tickets()

    def abandon_optional(self) -> None:
        """Give the lock up if the program has not asked for it, so that `acquire` takes another one."""
        if self._optional_since is not None:
            self._abandon_tickets()

    def _wait_in_process(self, holder: str, wakeup: Future[None], timer: _LockTimer) -> Flow[bool]:
        queue = self._session.database.locks
        while (other := queue.first_before(holder)) is not None:
            if not queue.is_alive(other) or timer.has_expired(other):
                queue.abandon(other)
                yield from release_locks(self._session)
            elif (seconds := timer.pause(other, timer.next_look(other))) is None:
                return False
            else:
                yield Sleep(seconds, wakeup)
        return True

    def _wait_in_cluster(self, names: frozenset[str], holder: str, timer: _LockTimer) -> Flow[bool]:
        session = self._session
        query = lock_queue.first_other(names, holder)
        own = lock_queue.count_tickets(holder)

        def take() -> Flow[Sequence[Result]]:
            items = [lock_queue.take(names, holder), query]
            return timer.excusing(
                retry_missing_table(session, QUEUE, lambda: _send(session, *items))
            )

        results = yield from take()
        previous, pause = None, 0.0
        while (row := results[-1].check().values[0])[0] is not None:
            other, ahead, challenge = row
            pause = pause * _PAUSE_GROWTH if other == previous else _FIRST_PAUSE_SECONDS * ahead
            previous, pause = other, min(pause, _LONGEST_PAUSE_SECONDS)
            if challenge is None and timer.is_challenge_due(other):
                yield from send_repeatable(session, [lock_queue.challenge(other)])
            if challenge is not None and timer.is_unanswered(challenge):
                yield from _send(session, lock_queue.overtake(challenge))
            elif (seconds := timer.pause(other, pause)) is None:
                return False
            else:
                yield Sleep(seconds)
            results = (yield from timer.excusing(send_query(session, [own, query]))).results
            if results[0].error == f"no such table: {QUEUE}" or not results[0].check().values[0][0]:
                # A restore has ended all locks, or this process was frozen and others have overtaken it.
                results = yield from take()
        return True

    def release(self) -> Flow[None]:
        """Give the lock up, and delete its tickets."""
        self.abandon()
        yield from release_locks(self._session)

    def abandon(self) -> None:
        """Give the lock up without a request. The next `release_locks` deletes its tickets."""
        if self.has_hold:  # a forked process must not end that of its parent
            self.has_hold, self._session.has_abandoned_hold = False, self._process == os.getpid()
        if self._lessee is not None:
            self._session.database.locks.leave(self._lessee)
            self._lessee = None
        self._abandon_tickets()

    def _abandon_tickets(self) -> None:
        # The tickets that a forked process knows of are those of its parent.
        if self.holder is not None and self._process == os.getpid():
            self._session.database.locks.abandon(self.holder)
        self.holder = self._optional_since = None

    def leave_queue(self) -> None:
        """Let the next transaction of this process go on. The caller sees to the tickets."""
        if self.holder is not None:
            self._session.database.locks.leave(self.holder)
            self.holder = None


def _send(session: Session, *items: Item) -> Flow[Sequence[Result]]:
    """Send statements, of which the first writes, and return their results."""
    answer = yield from send_repeatable(session, items, REQUEST)
    answer.results[0].check()
    return answer.results


def in_turn(session: Session, flow: Flow[Outcome], unless: str | None = None) -> Flow[Outcome]:
    """Return the flow of a write outside of transactions: as in `sqlite3`, it waits for one that has the lock.

    If the query `unless` is true, the write has nothing to do, and so does not wait.
    """
    return _run_in_turn(session, flow, unless) if session.mode.like_sqlite3 else flow


def _run_in_turn(session: Session, flow: Flow[Outcome], unless: str | None) -> Flow[Outcome]:
    if not (yield from _must_wait(session)):
        return (yield from flow)
    if unless is not None:
        answer = yield from send_query(session, [unless], "strong")
        if answer.results[0].check().values[0][0]:
            return Outcome()
    lock = Lock(session)
    yield from lock.acquire(frozenset({lock_queue.WHOLE_DATABASE}))
    try:
        try:
            result = yield from flow
        finally:
            lock.abandon()
    except Error:
        yield from release_locks(session)
        raise
    yield from release_locks(session)
    return result


def _must_wait(session: Session) -> Flow[bool]:
    """Return whether a transaction has locked the database, or waits for that.

    If no transaction ever had a lock, this costs no request.
    """
    schema = yield from current_schema(session)
    if schema is None or QUEUE not in schema.tables:
        return False
    whole = frozenset({lock_queue.WHOLE_DATABASE})
    if session.database.locks.is_wanted(whole):
        return True
    answer = yield from send_query(session, [lock_queue.first(whole)])
    with suppress(ProgrammingError):  # the table may be gone: the known schema can be old
        return answer.results[0].check().values[0][0] is not None
    return False


def release_locks(session: Session) -> Flow[None]:
    """Delete the tickets of transactions that were rolled back, and end their hold."""
    if session.has_abandoned_hold:
        session.has_abandoned_hold = False
        with suppress(OperationalError):  # it ends by itself
            yield from with_deadline(send_repeatable(session, [versions.END_HOLD]), _LOCK_SECONDS)
    abandoned = session.database.locks.abandoned
    holders = {*abandoned}
    if not holders:
        return
    abandoned -= holders
    try:
        with suppress(ProgrammingError):  # without the table there are no tickets
            yield from with_deadline(_send(session, lock_queue.release(holders)), _LOCK_SECONDS)
    except OperationalError:
        abandoned |= holders  # the next transaction tries again; others overtake them meanwhile


def answer_challenges(session: Session, holders: Set[str]) -> Flow[bool]:
    """Tell the waiters of other processes that these holders live, and return whether one has asked.

    If nobody has, this only reads.
    """
    # As a READ it might have to show this process's writes, and so wait behind a slow one.
    query, timeout = [lock_queue.challenged()], session.options.timeout
    found = yield from send_statements(session, QUERY, query, timeout, RequestKind.ADMIN)
    with suppress(ProgrammingError):  # without the table there are no challenges
        if asked := holders & {row[0] for row in found.results[0].check().values}:
            yield from _send(session, lock_queue.answer(asked))
            return True
    return False
