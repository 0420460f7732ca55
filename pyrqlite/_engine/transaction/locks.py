"""Locks of transactions: wait for one, and release it. `_engine/transaction/lock_queue.py` has the queue."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress

from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._engine.schema import current_schema
from pyrqlite._engine.send_write import retry_missing_table
from pyrqlite._engine.session import Outcome, Session, send_query, send_repeatable
from pyrqlite._engine.transaction import lock_queue, versions
from pyrqlite._plan.driver_tables import QUEUE
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._protocol.errors import statement_error
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transport.io import Flow, Sleep
from pyrqlite.errors import Error, OperationalError, ProgrammingError

# Who holds a lock for longer may be gone. If not, its commit is validated like any other.
_LOCK_SECONDS = 2.0
# Who never waits for so long overtakes a holder that is older. Else the lock of a dead one could stay for good.
_FORGOTTEN_SECONDS = 60.0
# Nothing can wake another process. It asks after a pause for each holder ahead, which grows while the first stays.
_FIRST_PAUSE_SECONDS, _PAUSE_GROWTH, _LONGEST_PAUSE_SECONDS = 0.004, 1.5, 0.1


class _LockTimer:
    """Tells when to overtake the holder that is first, and when to give up."""

    def __init__(self, queue: lock_queue.LocalQueue, timeout: float | None) -> None:
        self._queue, self._timeout = queue, timeout
        self._began = time.monotonic()

    def may_overtake(self, first: str) -> bool:
        """Return whether `first` has been first for `_LOCK_SECONDS`.

        After `timeout` seconds, an age of `_FORGOTTEN_SECONDS` is enough. Younger ones raise OperationalError.
        """
        now = time.monotonic()
        if now - self._queue.first_since(first, now) > _LOCK_SECONDS:
            return True
        if self._timeout is not None and now - self._began > self._timeout:
            if lock_queue.age(first) > _FORGOTTEN_SECONDS:
                return True
            error = statement_error("database is locked")  # programs compare the complete text
            error.add_note(
                f"Others had the lock for longer than lock_timeout, {self._timeout} s. "
                "Keep transactions short, or raise it."
            )
            raise error
        return False

    def seconds_left(self, first: str) -> float:
        """Return for how long `may_overtake` will say no."""
        now = time.monotonic()
        end = self._queue.first_since(first, now) + _LOCK_SECONDS
        if self._timeout is not None:
            end = min(end, self._began + self._timeout)
        return max(end - now, 0.0)


def lock_timeout(session: Session) -> float | None:
    """Return how many seconds the connection waits for a lock."""
    for seconds in (session.state.lock_timeout, session.options.lock_timeout):
        if seconds is not None:
            return seconds
    return session.options.timeout


class Lock:
    """The one lock of a transaction. It saves conflicts; the commit is validated with or without it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        # The name on its tickets; None unless it is held or waited for.
        self.holder: str | None = None
        # It has made all other writers wait, also those that ask for no lock.
        self.has_hold = False

    def hold(self, seconds: int = 0) -> Flow[None]:
        """Make all other writers wait until `release`, but at most a second longer than this."""
        self.has_hold, self._session.has_abandoned_hold = True, False
        until = self._session.database.clock.next() + seconds * 1_000_000
        with suppress(OperationalError):  # it only saves conflicts
            yield from send_repeatable(self._session, [versions.hold(until)])

    def acquire(self, names: frozenset[str]) -> Flow[None]:
        """Wait until nobody else holds a lock of these names.

        Raises OperationalError, "database is locked", if that takes longer than the option `lock_timeout`.
        A holder that keeps others waiting for too long is overtaken. If the lock is held already, this does
        nothing: to wait for a second one could lead to a deadlock.
        """
        if self.holder is not None or not names:
            return
        database = self._session.database
        holder = self.holder = lock_queue.new_holder()
        timer = _LockTimer(database.locks, lock_timeout(self._session))
        wakeup = database.locks.join(names, holder)
        try:
            yield from release_locks(self._session)
            yield from self._wait_in_process(holder, wakeup, timer)
            yield from self._wait_in_cluster(names, holder, timer)
        except BaseException:
            self.abandon()
            raise

    def _wait_in_process(self, holder: str, wakeup: Future[None], timer: _LockTimer) -> Flow[None]:
        queue = self._session.database.locks
        while (other := queue.first_before(holder)) is not None:
            if timer.may_overtake(other):
                queue.leave(other)
            else:
                yield Sleep(timer.seconds_left(other), wakeup)

    def _wait_in_cluster(self, names: frozenset[str], holder: str, timer: _LockTimer) -> Flow[None]:
        session = self._session
        query = lock_queue.first_other(names, holder)
        take = [lock_queue.take(names, holder), query]
        results = yield from retry_missing_table(session, QUEUE, lambda: _send(session, *take))
        previous, pause = None, 0.0
        while (row := results[-1].check().values[0])[0] is not None:
            other, ahead, _ = row
            pause = pause * _PAUSE_GROWTH if other == previous else _FIRST_PAUSE_SECONDS * ahead
            previous, pause = other, min(pause, _LONGEST_PAUSE_SECONDS)
            if timer.may_overtake(other):
                yield from _send(session, lock_queue.release([other]))
            else:
                yield Sleep(min(pause, timer.seconds_left(other)))
            results = (yield from send_query(session, [query])).results
            if results[-1].error == f"no such table: {QUEUE}":
                return  # a restore has ended all locks

    def release(self) -> Flow[None]:
        """Give the lock up, and delete its tickets."""
        self.abandon()
        yield from release_locks(self._session)

    def abandon(self) -> None:
        """Give the lock up without a request. The next `release_locks` deletes its tickets."""
        if self.has_hold:
            self.has_hold, self._session.has_abandoned_hold = False, True
        if self.holder is not None:
            self._session.database.locks.abandoned.add(self.holder)
            self.leave_queue()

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
