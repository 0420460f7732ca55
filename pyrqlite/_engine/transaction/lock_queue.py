"""The queue for locks. A lock only says which transaction goes first; the commit makes sure that nothing is lost.

A transaction takes a ticket for each name that it locks, all in one statement, and waits until its tickets are the
lowest ones. Then it never waits for another lock, so there are no deadlocks.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterable
from concurrent.futures import Future
from typing import Any

from pyrqlite._forks import with_lock
from pyrqlite._plan.driver_tables import QUEUE
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql.identifiers import fold

WHOLE_DATABASE = "*"
_MOST_FIRST = 1000


def new_holder() -> str:
    """Return a unique name for a transaction that waits for a lock. It begins with the time."""
    return f"{time.time():.0f} {uuid.uuid4().hex}"


def age(holder: str) -> float:
    """Return how many seconds ago a holder was named, by this machine's clock."""
    return time.time() - float(holder.partition(" ")[0])


def take(names: Iterable[str], holder: str) -> Item:
    """Return the statement that takes tickets for these names."""
    rows = [(name, holder) for name in sorted(names)]
    marks = ",".join(["(?,?)"] * len(rows))
    values = [value for row in rows for value in row]
    return item(f"INSERT INTO {QUEUE} (name, holder) VALUES {marks}", values)


def first_other(names: Iterable[str], holder: str) -> Item:
    """Return the query for the holder of the lowest ticket for any of these names, before those of `holder`.

    Tickets have the same numbers again and again, so only the holder says whether it is still the same.
    The second column is the number of holders ahead.
    """
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return item(
        f"SELECT holder, count(DISTINCT holder), min(ticket) FROM {QUEUE} AS other "
        f"WHERE name IN ({marks}) AND holder <> ? AND ticket < "
        f"(SELECT min(ticket) FROM {QUEUE} AS own WHERE own.name = other.name AND own.holder = ?)",
        [*asked, holder, holder],
    )


def first(names: Iterable[str]) -> Item:
    """Return the query for the lowest ticket for any of these names."""
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return item(f"SELECT min(ticket) FROM {QUEUE} WHERE name IN ({marks})", asked)


def release(holders: Iterable[str]) -> Item:
    """Return the statement that deletes the tickets of these holders."""
    found = sorted(holders)
    return item(f"DELETE FROM {QUEUE} WHERE holder IN ({','.join('?' * len(found))})", found)


def count_waiting(names: Iterable[str]) -> Item:
    """Return a statement that changes nothing, and whose count is the number of tickets for these names."""
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return item(f"UPDATE {QUEUE} SET holder = holder WHERE name IN ({marks})", asked)


def named_lock(name: str) -> frozenset[str]:
    """Return the name of a lock that the application has named."""
    return frozenset({f"lock {fold(name)}"})


class LocalQueue:
    """The queue of this process: only its first transaction takes tickets."""

    _lock: Any

    def __init__(self) -> None:
        # A forked process begins anew: it would never see the holders of its parent leave.
        with_lock(self, LocalQueue._clear)
        self._clear()

    def _clear(self) -> None:
        self._waiting: dict[str, frozenset[str]] = {}
        self._wakeups: dict[str, Future[None]] = {}
        # Holders whose transactions were rolled back, and whose tickets still exist.
        self.abandoned: set[str] = set()
        self._first_since: dict[str, float] = {}

    def join(self, names: frozenset[str], holder: str) -> Future[None]:
        """Add a holder that waits for these names. The future is done when those before it have left."""
        wakeup: Future[None] = Future()
        wakeup.set_running_or_notify_cancel()  # a wait that ends must not cancel it
        with self._lock:
            self._waiting[holder] = names
            if self.first_before(holder) is not None:
                self._wakeups[holder] = wakeup
        return wakeup

    def first_before(self, holder: str) -> str | None:
        """Return the first holder before this one that has or waits for one of its names."""
        with self._lock:
            names = self._waiting.get(holder, frozenset())
            for other, theirs in self._waiting.items():
                if other == holder:
                    return None
                if not names.isdisjoint(theirs):
                    return other
        return None

    def first_since(self, first: str, now: float) -> float:
        """Return when a holder was first seen to be first; all transactions of the process note it.

        So a lock whose owner has died ends even if nobody waits for long.
        """
        with self._lock:
            if first not in self._first_since and len(self._first_since) >= _MOST_FIRST:
                self._first_since.clear()
            return self._first_since.setdefault(first, now)

    def is_wanted(self, names: frozenset[str]) -> bool:
        """Return whether a holder has or waits for any of these names."""
        with self._lock:
            return not all(map(names.isdisjoint, self._waiting.values()))

    def leave(self, holder: str) -> None:
        """Remove a holder, and wake those whose turn it is."""
        with self._lock:
            self._waiting.pop(holder, None)
            due = [each for each in self._wakeups if self.first_before(each) is None]
            wakeups = [*map(self._wakeups.pop, due)]
            for each in due:  # those behind it sleep, and cannot note this
                self.first_since(each, time.monotonic())
        for wakeup in wakeups:
            wakeup.set_result(None)
