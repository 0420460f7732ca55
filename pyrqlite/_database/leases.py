"""Acquire and release locks. They are leases: waiters evict a ticket whose process sends no more heartbeats.

Without locks, transactions that compete for the same rows could conflict again and again. Correctness does not
rest on them, since each commit is validated. `system_tables/lock_tickets.py` has the queue on the server,
`state/lock_queue.py` the queue within a process, and `_lease_renewal.py` sends the heartbeats.

A lock that the program has asked for is kept as long as its connection lives. A lock that the driver takes after a
conflict is *optional*: the program knows nothing of it, so it causes no long wait on either side.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TypeVar

from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database.delivery.exactly_once import NewerError, retry_missing_table
from pyrqlite._database.state.lock_queue import Ticket, of_this_process
from pyrqlite._database.state.session import Session, lock_timeout, send_query, send_repeatable
from pyrqlite._database.system_tables import lock_tickets as tickets
from pyrqlite._database.system_tables.lock_tickets import (
    ALL_ROWS,
    ONE_WRITE,
    SOME_ROWS,
    WHOLE_DATABASE,
    order,
)
from pyrqlite._plan.binding.system_table_names import QUEUE, VERSIONS
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite.errors import Error, OperationalError, ProgrammingError, SerializationError
from pyrqlite.events import record_lock_wait

T = TypeVar("T")

# Each ticket costs an entry of the Raft log, which a loop must not pay for each row.
MOST_TICKETS = 10
BEAT_SECONDS = 0.5
# A waiter evicts a ticket whose counter has stood still during this many heartbeats of its own. Seconds would count
# against a living process while the cluster has no leader.
_SILENT_BEATS = 4
# How long an optional lock may be held, and how long one is waited for.
_OPTIONAL_SECONDS, _OPTIONAL_WAIT_SECONDS = 2.0, 3.0
_DEADLOCK_SECONDS = 2.0
_RELEASE_SECONDS = 2.0
# Nothing can wake another process. It asks after a pause for each ticket ahead, which grows while the first stays.
_FIRST_PAUSE_SECONDS, _PAUSE_GROWTH, _LONGEST_PAUSE_SECONDS = 0.004, 1.5, 0.1


class Lock:
    """The locks of one transaction, or of one write. They save conflicts; a commit is validated all the same."""

    def __init__(self, session: Session) -> None:
        self._session, self._queue = session, session.database.locks
        self._tickets: list[Ticket] = []

    @property
    def tickets(self) -> list[Ticket]:
        """The tickets still in the queue. A waiter may have ended an optional one; a forked child has none."""
        return self._tickets and [each for each in self._tickets if each in self._queue]

    @property
    def is_taken(self) -> bool:
        """Whether any lock is held."""
        return bool(self.tickets)

    @property
    def turn(self) -> Ticket | None:
        """The ticket that lets a write pass the gate (the check that nobody has locked the database), if any."""
        for each in self.tickets:
            if each.names in (WHOLE_DATABASE, ONE_WRITE):
                return each
        return None

    @property
    def turn_id(self) -> int | None:
        """The id of the ticket `turn`; None if there is none."""
        turn = self.turn
        return None if turn is None else turn.id

    @property
    def has_database(self) -> bool:
        """Whether all other writers wait until it is released."""
        turn = self.turn
        return turn is not None and turn.names == WHOLE_DATABASE and not turn.is_optional

    def acquire(self, names: frozenset[str]) -> Flow[None]:
        """Wait until nobody else has a lock of these names.

        Raises OperationalError, "database is locked", after the option `lock_timeout`, and SerializationError for
        what looks like a deadlock. The earlier locks stay in both cases.
        """
        for each in self.tickets:
            if each.is_optional and names <= each.names and _age(each) < BEAT_SECONDS:
                each.is_optional = False  # its lease is renewed before anybody can evict it
            elif each.is_optional and names <= each.names:
                each.is_optional = False
                self._tickets.remove(each)
                yield from self._wait(each)
            elif each.is_optional or each.names == ONE_WRITE:
                self._queue.leave(each)
        names = names.difference(*(each.names for each in self.tickets))
        if names and not (yield from self._wait(self._join(names))):
            all_rows = self._join(ALL_ROWS)
            try:
                yield from self._wait(all_rows)
                yield from self._wait(self._join(names))
            except BaseException:
                self._queue.leave(all_rows)
                raise

    def acquire_rows(self, regions: frozenset[str]) -> Flow[None]:
        """Lock the regions of a SELECT ... FOR UPDATE. Raises the errors of `acquire`.

        A transaction that already has MOST_TICKETS tickets locks the whole database instead.
        """
        # The database lock includes all rows. A row lock may belong to a writer that waits for this transaction.
        if regions and not self.has_database:
            own = self.tickets
            missing = regions.difference(*(each.names for each in own))
            is_loop = bool(missing) and len(own) >= MOST_TICKETS
            yield from self.acquire(WHOLE_DATABASE if is_loop else _names_of(regions))

    def acquire_optional(self, regions: frozenset[str]) -> Flow[None]:
        """Wait a little for a lock that the program has not asked for, unless it has another one."""
        if regions and not self.is_taken:
            yield from self._wait(self._join(_names_of(regions), is_optional=True))

    def wait_for_turn(self) -> Flow[None]:
        """Wait until a write that the gate has refused may be sent again. Raises the errors of `acquire`."""
        names = WHOLE_DATABASE if self.has_database else ONE_WRITE
        if (evicted := self.turn) is not None:
            self._queue.leave(evicted)
        yield from self.acquire(names)

    def come_back(self) -> Flow[None]:
        """Put the ticket `turn` back at the head of the server's queue, after a refused commit gave it up."""
        if (turn := self.turn) is not None:
            yield from _change_queue(self._session, [tickets.come_back(turn.id, turn.names)])

    def _join(self, names: frozenset[str], *, is_optional: bool = False) -> Ticket:
        return self._queue.join(names, self._session.is_alive, is_optional=is_optional)

    def _wait(self, ticket: Ticket) -> Flow[bool]:
        """Wait for the lock of a ticket, and return whether it was granted. Raises the errors of `acquire`.

        False means that an optional ticket gave up, or that a ticket for the whole database found row locks.
        """
        session, earlier, began = self._session, self.tickets, monotonic()
        try:
            self._tickets = [*earlier, ticket]
            session.start_lease_renewal(session)
            if (yield from _Wait(session, ticket, earlier).run()):
                ticket.first_since = monotonic()
                return True
            self._queue.leave(ticket)
            yield from release_locks(session)  # that opens the gate for their commits
        except _GaveUpError as reason:
            self._queue.leave(ticket)
            yield from release_locks(session)  # else the next waiter would wait for this one
            if not ticket.is_optional:
                raise reason.error from None
        except BaseException:
            self._queue.leave(ticket)
            raise
        finally:
            record_lock_wait(monotonic() - began)
        return False

    def release(self) -> Flow[None]:
        """Give the locks up, and delete their tickets."""
        self.abandon()
        yield from release_locks(self._session)

    def abandon(self, *, is_deleted: bool = False) -> None:
        """Give the locks up without a request. Unless a write has deleted the tickets, `release_locks` does."""
        for each in self._tickets:
            self._queue.leave(each, is_deleted=is_deleted)
        self._tickets = []

    def release_after(self, flow: Flow[T]) -> Flow[T]:
        """Run a flow, and release the locks that it leaves."""
        try:
            try:
                result = yield from flow
            finally:
                self.abandon()
        except (Error, NewerError):
            yield from release_locks(self._session)
            raise
        yield from release_locks(self._session)
        return result


def _names_of(regions: frozenset[str]) -> frozenset[str]:
    """Return the lock names for these regions. The region of everything becomes the lock of the database."""
    return WHOLE_DATABASE if regions >= WHOLE_DATABASE else regions | SOME_ROWS


def _age(ticket: Ticket) -> float:
    return 0.0 if ticket.first_since is None else monotonic() - ticket.first_since


class _GaveUpError(Exception):
    """A wait has ended without the lock."""

    def __init__(self, error: Error) -> None:
        super().__init__(str(error))
        self.error = error


def _locked(why: str) -> _GaveUpError:
    error = statement_error("database is locked")  # programs compare the complete text
    error.add_note(why)
    return _GaveUpError(error)


class _Wait:
    """The wait of one ticket: first for those of this process, then for all others."""

    def __init__(self, session: Session, ticket: Ticket, earlier: Sequence[Ticket]) -> None:
        self._session, self._queue = session, session.database.locks
        self._ticket, self._earlier = ticket, earlier
        self._timeout, began = lock_timeout(session), monotonic()
        self._end = math.inf if self._timeout is None else began + self._timeout
        # The ticket that is first, and since when.
        self._first, self._first_since = 0, began
        self._held = frozenset[str]().union(*(each.names for each in earlier))
        is_in_order = not earlier or order(self._held)[-1] < order(ticket.names)[0]
        self._suspect_at = math.inf if is_in_order else began + _DEADLOCK_SECONDS
        # A ticket for all rows waits for this transaction, and so do the rows behind that one. So it passes them.
        self._passes = self._held >= SOME_ROWS and tickets.are_rows(ticket.names)
        # For each ticket ahead and its counter: during how many heartbeats of this waiter it has stood still.
        self._silent: dict[tuple[int, int], int] = {}
        # The counters at the first poll. Any change since then is a sign of life.
        self._first_ahead: dict[int, int] | None = None
        # When the next heartbeat is due, and the seconds of the last pause between polls.
        self._beat_at, self._backoff = began, 0.0

    def run(self) -> Flow[bool]:
        """Wait for the lock, and return True; False if it has to wait for all rows first. Raises _GaveUpError."""
        # A ticket that overtakes others skips the local queue: only the server knows its place.
        while not self._passes and (before := self._queue.before(self._ticket)):
            if ended := [each for each in before if self._has_ended(each)]:
                for each in ended:
                    self._queue.leave(each)
                continue
            self._see_first(before[0].id)
            yield from self._consider_giving_up(before)
            seconds = min(BEAT_SECONDS, max(self._end - monotonic(), 0.0))
            yield Sleep(seconds, self._ticket.wakeup)
        return (yield from self._in_cluster())

    def _in_cluster(self) -> Flow[bool]:
        """Put the ticket in the queue on the server, and poll until none is ahead of it. Return as `run` does."""
        ticket = self._ticket
        take = tickets.take(ticket.id, ticket.names, passes=self._passes)
        changes = [take]
        # Two transactions that have rows, and then need the database, must not wait for each other.
        minds_rows = ticket.names == WHOLE_DATABASE and self._held.isdisjoint(SOME_ROWS | ALL_ROWS)
        self._beat_at = monotonic()
        while True:
            ahead = yield from self._poll(changes, minds_rows=minds_rows and changes == [take])
            if ahead is None:
                return False
            if ahead.pop(ticket.id, None) is None:
                # A restore has ended all locks, or this process was frozen and others have evicted it.
                changes = [take]
                continue
            if not ahead:
                return True
            if changes:
                self._count_beat(ahead)
            known = [*filter(None, map(of_this_process, ahead))]
            living = [each for each in known if each.is_renewed]
            changes = self._evictions(ahead, known, living)
            if not changes:
                changes = yield from self._pause(ahead, living)

    def _poll(self, changes: Sequence[Item], *, minds_rows: bool) -> Flow[dict[int, int] | None]:
        """Apply `changes`, and return the heartbeat counters of this ticket and of those ahead, by id.

        With `minds_rows`, return None if another transaction has locked rows.
        """
        session, query = self._session, tickets.ahead(self._ticket.id, self._ticket.names)
        if minds_rows:
            any_rows = tickets.others_with(SOME_ROWS, ())
            *_, rows, result = yield from _change_queue(session, changes, any_rows, query)
            if rows.values:
                return None
        elif changes:
            *_, result = yield from _change_queue(session, changes, query)
        else:
            [result] = (yield from send_query(session, [query])).results
        is_gone = result.error == f"no such table: {QUEUE}"
        return {} if is_gone else dict(map(tuple, result.check().values))

    def _count_beat(self, ahead: dict[int, int]) -> None:
        """Count one more heartbeat of this waiter against each ticket ahead whose counter has not moved."""
        self._silent = {each: self._silent.get(each, -1) + 1 for each in ahead.items()}
        self._beat_at = monotonic() + BEAT_SECONDS

    def _evictions(
        self, ahead: dict[int, int], known: Sequence[Ticket], living: Sequence[Ticket]
    ) -> list[Item]:
        """Return the statements that delete the tickets ahead whose lease has expired.

        The `known` tickets belong to this process, which still renews the `living` ones among them.
        """
        dead = {each for (each, _), beats in self._silent.items() if beats >= _SILENT_BEATS}
        dead -= {each.id for each in living}
        dead |= {each.id for each in known if self._has_ended(each)}
        evictions = [tickets.evict(each, ahead[each]) for each in sorted(dead & {*ahead})]
        if evictions:  # `_count_beat` will count their request, which is no heartbeat
            self._silent = {each: beats - 1 for each, beats in self._silent.items()}
        return evictions

    def _pause(self, ahead: dict[int, int], living: Sequence[Ticket]) -> Flow[list[Item]]:
        """Sleep until the next poll, and return a heartbeat for it if one is due. Raises _GaveUpError."""
        is_same = self._see_first(next(iter(ahead)))
        self._first_ahead = self._first_ahead or ahead
        # Giving up before a sign of life would leave a dead ticket to the next waiter, who may do the same.
        if living or ahead != self._first_ahead or self._ticket.is_optional:
            yield from self._consider_giving_up(living)
        pause = self._backoff * _PAUSE_GROWTH if is_same else _FIRST_PAUSE_SECONDS * len(ahead)
        self._backoff = min(pause or _FIRST_PAUSE_SECONDS, _LONGEST_PAUSE_SECONDS)
        yield Sleep(min(self._backoff, max(self._beat_at - monotonic(), 0.0)))
        return [tickets.beat([self._ticket.id])] if monotonic() >= self._beat_at else []

    def _has_ended(self, other: Ticket) -> bool:
        """Return whether to remove this ticket of the own process. An optional lock is no reason for an error."""
        is_spare = other.is_optional and other.first_since is not None
        if is_spare and (other.is_of_caller or monotonic() >= self._end):
            return True
        return not other.is_alive() or (is_spare and _age(other) > _OPTIONAL_SECONDS)

    def _see_first(self, first: int) -> bool:
        """Record the id of the first ticket ahead, and return whether it is unchanged since the last call."""
        is_same = first == self._first
        if not is_same:
            self._first, self._first_since = first, monotonic()
        return is_same

    def _consider_giving_up(self, of_process: Iterable[Ticket]) -> Flow[None]:
        """Raise _GaveUpError after a timeout or a likely deadlock.

        `of_process` are the tickets ahead that belong to this process.
        """
        ticket, now = self._ticket, monotonic()
        # Programs for `sqlite3`, and those that ask for a lock, may pass a connection on to another thread.
        is_unasked = ticket.names == ONE_WRITE and not self._session.mode.rules.waits_for_own_thread
        if (is_unasked or ticket.is_optional) and any(each.is_of_caller for each in of_process):
            raise _locked(
                "Another connection of this thread or task has locked the database. Nothing was written. "
                "End its transaction first, or write with that connection."
            )
        if now >= self._end or (
            ticket.is_optional and now - self._first_since > _OPTIONAL_WAIT_SECONDS
        ):
            raise _locked(
                f"Others had the lock for longer than lock_timeout, {self._timeout} s. "
                "Keep transactions short, or raise it."
            )
        if now >= self._suspect_at:
            self._suspect_at = now + BEAT_SECONDS
            if (yield from self._is_waited_for()):
                raise _GaveUpError(
                    SerializationError(
                        f"this transaction has waited {_DEADLOCK_SECONDS:g} s for another lock while others "
                        "wait for one that it has, which may be a deadlock: run it again, or lock all rows with "
                        "one SELECT"
                    )
                )

    def _is_waited_for(self) -> Flow[bool]:
        names, own = tickets.waiting_for(self._held), [*self._earlier, self._ticket]
        if any(each.names & names for each in self._queue.tickets() if each not in own):
            return True
        query = tickets.others_with(names, [each.id for each in own])
        [result] = (yield from send_query(self._session, [query])).results
        return result.error is None and bool(result.values)


def _change_queue(session: Session, changes: Sequence[Item], *queries: Item) -> Flow[list[Result]]:
    """Change tickets, and return all results. The same request deletes those that have left."""
    queue = session.database.locks
    forget = [queue.forget()] if queue.has_forgotten else []

    def send() -> Flow[list[Result]]:
        items = [*forget, *changes, tickets.SET_GATE, *queries]
        answer = yield from send_repeatable(session, items, REQUEST)
        return [each.check() for each in answer.results]

    with_queue = partial(retry_missing_table, session, QUEUE, send)
    try:
        return (yield from retry_missing_table(session, VERSIONS, with_queue))
    except BaseException:
        queue.has_forgotten |= bool(forget)
        raise


def release_locks(session: Session) -> Flow[None]:
    """Delete the tickets that have left without a write: those of transactions that were rolled back."""
    queue = session.database.locks
    if not queue.has_forgotten:
        return
    is_sent = False
    try:
        # If it fails, the renewal thread retries, and waiters evict them. Without the table there are no tickets.
        with suppress(OperationalError, ProgrammingError):
            flow = send_repeatable(session, [queue.forget(), tickets.SET_GATE])
            yield from with_deadline(flow, _RELEASE_SECONDS)
            is_sent = True
    finally:
        queue.has_forgotten |= not is_sent
