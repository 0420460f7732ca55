"""The queue of locks within one process. A *ticket* is a request for a lock, whether granted or still waiting.

A ticket enters the queue on the server (`system_tables/lock_tickets.py`) once no earlier ticket of the process
blocks it. Until then its thread or task sleeps, and is woken directly. Without this queue, each waiting thread
would poll the server. Only a transaction that already holds a lock requests rows from the server at once.
"""

from __future__ import annotations

import itertools
import secrets
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeAlias

from pyrqlite._database.system_tables import lock_tickets as tickets
from pyrqlite._database.system_tables.wait_graph import next_ticket_id
from pyrqlite._fork_safety import with_lock
from pyrqlite._protocol.messages import WireStatement

if TYPE_CHECKING:
    from asyncio import Task

Caller: TypeAlias = "Task[Any] | threading.Thread"
# So many released tickets are deleted again, since a late request or a restore may bring them back. An older one
# that comes back has no heartbeat, so a waiter evicts it.
_REMEMBERED_TICKETS = 16
# While a process has tickets, a working cluster answers one of its polls or heartbeats at least this often.
_RESPONSE_SECONDS = 1.0


def current_caller() -> Caller:
    """Return the running task, or else the thread."""
    if (asyncio := sys.modules.get("asyncio")) is not None:
        with suppress(RuntimeError):  # no loop runs
            return asyncio.current_task() or threading.current_thread()
    return threading.current_thread()


@dataclass(eq=False)
class Ticket:
    """A place in the queue for a set of lock names."""

    id: int
    names: frozenset[str]
    # Whether its connection can still end the transaction.
    is_alive: Callable[[], bool]
    # The driver took it after a conflict, unasked. Such a lock is neither held nor waited for long.
    is_optional: bool
    # Since when it has the lock, by monotonic().
    first_since: float | None = None
    # Resolved when no earlier ticket of this process blocks this one.
    wakeup: Future[None] = field(default_factory=Future)
    # Later tickets of this process have larger places.
    place: int = field(default_factory=itertools.count().__next__)
    _taker: weakref.ref[Caller] = field(default_factory=lambda: weakref.ref(current_caller()))

    @property
    def is_of_caller(self) -> bool:
        """Whether the running thread or task took this ticket, and so cannot release it while waiting."""
        return self._taker() is current_caller()

    @property
    def has_lost_caller(self) -> bool:
        """Whether the thread or task that took this ticket has finished."""
        taker = self._taker()
        if isinstance(taker, threading.Thread):
            return not taker.is_alive()
        return taker is None or taker.done()

    @property
    def is_renewed(self) -> bool:
        """Whether the process answers for this ticket. An optional lock gets no heartbeats once it is granted."""
        return not (self.is_optional and self.first_since is not None) and self.is_alive()


# Connections with different options have different queues, also if they reach the same database.
_all_tickets: weakref.WeakValueDictionary[int, Ticket] = weakref.WeakValueDictionary()


def find_local_ticket(ticket: int) -> Ticket | None:
    """Return the ticket with this id, if any connection of this process has it."""
    return _all_tickets.get(ticket)


class LocalQueue:
    """The tickets of all connections that share a `Database`."""

    _lock: Any

    def __init__(self) -> None:
        self._tickets: dict[int, Ticket] = {}
        # A forked process begins anew: the tickets that it knows of are those of its parent.
        with_lock(self, LocalQueue._clear)
        self._clear()

    def _clear(self) -> None:
        for each in self._tickets:
            _all_tickets.pop(each, None)
        self._tickets = {}
        self._released: list[int] = []
        # The server may still have tickets that have left.
        self.has_forgotten = False
        # When a ticket has last left, by monotonic().
        self._left_at = 0.0
        self._is_renewing = False
        # When the cluster has last answered, by monotonic(), and the seconds of all outages before that.
        self._answered_at, self._outage_seconds = 0.0, 0.0
        # Until when, by monotonic(), tickets that have answered are not asked again.
        self.believed: dict[int, float] = {}
        self.closed = threading.Event()

    def join(
        self,
        names: frozenset[str],
        is_alive: Callable[[], bool] = lambda: True,
        *,
        is_optional: bool = False,
        previous_id: int | None = None,
    ) -> Ticket:
        """Return a new ticket at the end of the queue. `previous_id` is its transaction's latest ticket."""
        with self._lock:
            # Copies of a process's snapshot would share any id that follows from its memory.
            new_id = secrets.randbits(62) if previous_id is None else next_ticket_id(previous_id)
            ticket = Ticket(new_id, names, is_alive, is_optional)
            ticket.wakeup.set_running_or_notify_cancel()  # a wait that ends must not cancel it
            self._tickets[ticket.id] = _all_tickets[ticket.id] = ticket
            return ticket

    def __contains__(self, ticket: Ticket) -> bool:
        return ticket.id in self._tickets

    def has_tickets(self) -> bool:
        """Return whether this process holds a lock or waits for one."""
        return bool(self._tickets)

    def tickets(self) -> list[Ticket]:
        """Return the tickets that hold a lock or wait for one, oldest first."""
        with self._lock:
            return [*self._tickets.values()]

    def before(self, ticket: Ticket) -> list[Ticket]:
        """Return the earlier tickets that are in the way of this one."""
        names = tickets.blocking_names(ticket.names)
        return [
            e for e in self.tickets() if e.place < ticket.place and not names.isdisjoint(e.names)
        ]

    def count(self, names: frozenset[str]) -> int:
        """Return how many tickets have any of these names."""
        return sum(not names.isdisjoint(each.names) for each in self.tickets())

    def leave(self, ticket: Ticket, *, is_deleted: bool = False) -> None:
        """Remove a ticket, and wake those whose turn it is. Unless it `is_deleted`, the server still has it."""
        with self._lock:
            if ticket.id not in self._tickets:
                return
            _all_tickets.pop(ticket.id, None)
            if not self.has_forgotten:
                del self._released[:-_REMEMBERED_TICKETS]
            self._released.append(ticket.id)
            self.has_forgotten |= not is_deleted
            self._tickets.pop(ticket.id, None)  # last, so that an interrupted call can be repeated
            self._left_at = monotonic()
            taken: set[str] = set()
            for each in self.tickets():
                if taken.isdisjoint(tickets.blocking_names(each.names)) and not each.wakeup.done():
                    each.wakeup.set_result(None)
                taken |= each.names

    def leave_orphans(self, is_alive: Callable[[], bool]) -> None:
        """Remove the remaining tickets of a connection, identified by its `is_alive`, after a rollback.

        An exception from a signal handler can separate a ticket from its transaction. Tickets of other running
        threads and tasks stay: they belong to concurrent statements on a shared connection.
        """
        for each in self.tickets() if self._tickets else ():
            if each.is_alive is is_alive and (each.is_of_caller or each.has_lost_caller):
                self.leave(each)

    def forget(self) -> WireStatement:
        """Return the statement that deletes the tickets that have left. If it fails, set `has_forgotten`."""
        with self._lock:
            self.has_forgotten = False
            return tickets.forget(self._released)

    def record_response(self) -> None:
        """Record that the cluster has just answered a poll or a heartbeat."""
        with self._lock:
            self._outage_seconds, self._answered_at = self.outage_seconds(), monotonic()

    def outage_seconds(self) -> float:
        """Return for how long answers have been overdue, in all. Only differences during a wait have a meaning."""
        with self._lock:
            overdue = monotonic() - self._answered_at - _RESPONSE_SECONDS
            return self._outage_seconds + max(overdue, 0.0)

    def claim_renewal(self) -> bool:
        """Return whether the caller has to start the lease renewal thread. While it runs, this returns False."""
        with self._lock:
            was_renewing, self._is_renewing = self._is_renewing, True
            return not was_renewing

    def retire_renewal(self, idle_seconds: float | None) -> bool:
        """Return whether the lease renewal thread has to end, since the queue was empty for `idle_seconds`.

        With None it ends in any case. After True, `claim_renewal` succeeds again.
        """
        with self._lock:
            if idle_seconds is None or (
                not self._tickets and monotonic() - self._left_at > idle_seconds
            ):
                self._is_renewing = False
            return not self._is_renewing
