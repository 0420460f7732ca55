"""The queue for locks. A lock only says which transaction goes first; the commit makes sure that nothing is lost.

A transaction takes a ticket for each name that it locks, all in one statement, and waits until its tickets are the
lowest ones. Then it never waits for another lock, so there are no deadlocks.

The holder of the lowest ticket may be dead. A waiter tests that with a *challenge*: another row of that holder.
The holder's process answers by deleting the row. If the row stays, the waiter deletes the tickets. So a holder that
nobody waits for writes nothing, and a waiter that gives up early leaves its challenge to the next one.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any

from pyrqlite._forks import with_lock
from pyrqlite._plan.driver_tables import QUEUE
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX

WHOLE_DATABASE = "*"
# A migration has this name in the queue of its process, and no ticket: see `_database/holds.py`.
LEASE = frozenset({"="})
_MOST_FIRST = 1000
_CHALLENGE = f"{INTERNAL_PREFIX}challenge"
_IS_CHALLENGE = f"name BETWEEN '{_CHALLENGE} ' AND '{_CHALLENGE}!'"


def new_holder() -> str:
    """Return a unique name for a transaction that waits for a lock."""
    return uuid.uuid4().hex


def age(challenge: str) -> float:
    """Return how many seconds ago a challenge was made, by this machine's clock."""
    return time.time() - float(challenge.split()[1])


def take(names: Iterable[str], holder: str) -> Item:
    """Return the statement that takes tickets for these names."""
    rows = [(name, holder) for name in sorted(names)]
    marks = ",".join(["(?,?)"] * len(rows))
    values = [value for row in rows for value in row]
    return item(f"INSERT INTO {QUEUE} (name, holder) VALUES {marks}", values)


def first_other(names: Iterable[str], holder: str) -> Item:
    """Return the query for the holder of the lowest ticket for any of these names, before those of `holder`.

    Tickets have the same numbers again and again, so only the holder says whether it is still the same.
    The second column is the number of holders ahead, the third the open challenge of that holder, or NULL.
    """
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return item(
        f"SELECT first, ahead, (SELECT name FROM {QUEUE} WHERE holder = first AND {_IS_CHALLENGE}) "
        f"FROM (SELECT holder AS first, count(DISTINCT holder) AS ahead, min(ticket) FROM {QUEUE} AS other "
        f"WHERE name IN ({marks}) AND holder <> ? AND ticket < "
        f"(SELECT min(ticket) FROM {QUEUE} AS own WHERE own.name = other.name AND own.holder = ?))",
        [*asked, holder, holder],
    )


def count_tickets(holder: str) -> Item:
    """Return the query for the number of a holder's tickets."""
    return item(f"SELECT count(*) FROM {QUEUE} WHERE holder = ?", [holder])


def first(names: Iterable[str]) -> Item:
    """Return the query for the lowest ticket for any of these names."""
    asked = sorted(names)
    marks = ",".join("?" * len(asked))
    return item(f"SELECT min(ticket) FROM {QUEUE} WHERE name IN ({marks})", asked)


def release(holders: Iterable[str]) -> Item:
    """Return the statement that deletes the tickets of these holders."""
    found = sorted(holders)
    return item(f"DELETE FROM {QUEUE} WHERE holder IN ({','.join('?' * len(found))})", found)


def challenge(holder: str) -> Item:
    """Return the statement that challenges a holder, unless it has left or has an open challenge."""
    return item(
        f"INSERT INTO {QUEUE} (name, holder) SELECT ?, holder FROM {QUEUE} WHERE holder = ? "
        f"GROUP BY holder HAVING NOT max({_IS_CHALLENGE})",
        [f"{_CHALLENGE} {time.time():.0f} {uuid.uuid4().hex}", holder],
    )


def challenged() -> Item:
    """Return the query for the holders that have an open challenge."""
    return f"SELECT holder FROM {QUEUE} WHERE {_IS_CHALLENGE}"


def answer(holders: Iterable[str]) -> Item:
    """Return the statement that answers the challenges of these holders."""
    found = sorted(holders)
    marks = ",".join("?" * len(found))
    return item(f"DELETE FROM {QUEUE} WHERE holder IN ({marks}) AND {_IS_CHALLENGE}", found)


def overtake(challenge: str) -> Item:
    """Return the statement that deletes the tickets of a holder, unless it has answered this challenge.

    The answer may be waiting in the Raft log, behind a slow write.
    """
    return item(
        f"DELETE FROM {QUEUE} WHERE holder IN (SELECT holder FROM {QUEUE} WHERE name = ?)",
        [challenge],
    )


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
        # For each holder, whether its connection can still end the transaction.
        self._is_alive: dict[str, Callable[[], bool]] = {}
        # The holders that nobody may overtake while they live.
        self._kept: set[str] = set()
        # When a holder has last left, by monotonic().
        self._left_at = 0.0
        self._has_keeper = False
        self.closed = threading.Event()

    def join(
        self, names: frozenset[str], holder: str, is_alive: Callable[[], bool] = lambda: True
    ) -> Future[None]:
        """Add a holder that waits for these names. The future is done when those before it have left."""
        wakeup: Future[None] = Future()
        wakeup.set_running_or_notify_cancel()  # a wait that ends must not cancel it
        with self._lock:
            self._waiting[holder], self._is_alive[holder] = names, is_alive
            if self.first_before(holder) is not None:
                self._wakeups[holder] = wakeup
        return wakeup

    def keep(self, holder: str, names: frozenset[str]) -> bool:
        """Let nobody overtake a living holder if it has one of these names, and return whether it has."""
        with self._lock:
            if not names.isdisjoint(self._waiting.get(holder, ())):
                self._kept.add(holder)
            return holder in self._kept

    def kept(self) -> set[str]:
        """Return the holders that nobody may overtake while they live."""
        with self._lock:
            return {*self._kept}

    def holders(self) -> set[str]:
        """Return all that have a lock or wait for one."""
        with self._lock:
            return {*self._waiting}

    def awaited(self) -> set[str]:
        """Return the holders for which another one of this process waits, and which wait for none of them."""
        with self._lock:
            firsts = filter(None, map(self.first_before, self._wakeups))
            return {*firsts} - self._wakeups.keys()

    def is_alive(self, holder: str) -> bool:
        """Return whether the connection of a holder can still end its transaction; True if it has left."""
        is_alive = self._is_alive.get(holder)
        return is_alive is None or is_alive()

    def claim_keeper(self) -> bool:
        """Return whether the caller has to start the keeper. Only one caller gets True until it retires."""
        with self._lock:
            had_keeper, self._has_keeper = self._has_keeper, True
            return not had_keeper

    def retire_keeper(self, idle_seconds: float | None) -> bool:
        """Return whether the keeper has to end: nobody has had a lock for so long. With None it ends anyway."""
        with self._lock:
            if idle_seconds is None or (
                not self._waiting and time.monotonic() - self._left_at > idle_seconds
            ):
                self._has_keeper = False
            return not self._has_keeper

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
        """Return when a holder was first seen to be first, or a challenge to be open; all transactions note it.

        So a lock whose owner has died ends even if nobody waits for long.
        """
        with self._lock:
            if first not in self._first_since and len(self._first_since) >= _MOST_FIRST:
                self._first_since.clear()
            return self._first_since.setdefault(first, now)

    def forget_challenges(self) -> None:
        """Give the open challenges their time anew."""
        with self._lock:
            for name in [*self._first_since]:
                if name.startswith(_CHALLENGE):
                    del self._first_since[name]

    def is_wanted(self, names: frozenset[str]) -> bool:
        """Return whether a holder has or waits for any of these names."""
        with self._lock:
            return not all(map(names.isdisjoint, self._waiting.values()))

    def abandon(self, holder: str) -> None:
        """Remove a holder, and note that its tickets have to be deleted."""
        self.abandoned.add(holder)
        self.leave(holder)

    def leave(self, holder: str) -> None:
        """Remove a holder, and wake those whose turn it is."""
        with self._lock:
            self._waiting.pop(holder, None)
            self._is_alive.pop(holder, None)
            self._kept.discard(holder)
            self._left_at = time.monotonic()
            due = [each for each in self._wakeups if self.first_before(each) is None]
            wakeups = [*map(self._wakeups.pop, due)]
            for each in due:  # those behind it sleep, and cannot note this
                self.first_since(each, time.monotonic())
        for wakeup in wakeups:
            wakeup.set_result(None)
