"""The keys for new rows that this process has reserved.

A process reserves a range of keys: first as many as it needs, then more if it uses them up quickly. After a second
it drops what is left. Else an idle process could use old keys hours later, and its rows would come before newer
ones.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from pyrqlite._forks import with_lock
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Table

_SECONDS = 1.0
_MOST_KEYS = 1000


@dataclass
class _Range:
    next: int  # the first unused key
    stop: int  # the first key that is not reserved
    size: int  # how many keys were reserved
    time: float  # when, in seconds


class KeyRanges:
    """The keys that this process has reserved, by table."""

    _lock: Any

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._ranges: dict[str, _Range] = {}
        with_lock(self, KeyRanges.clear)  # a forked process must not use the parent's keys

    def take(self, table: Table, count: int, after: int) -> int | None:
        """Take `count` consecutive keys after `after`, and return the first; None if there are not enough."""
        with self._lock:
            found = self._ranges.get(fold(table.name))
            if (
                found is None
                or self._clock() - found.time > _SECONDS
                or found.next <= after
                or found.next + count > found.stop
            ):
                return None
            found.next += count
            return found.next - count

    def size(self, table: Table, count: int) -> int:
        """Return how many keys to reserve if `count` are needed."""
        found = self._ranges.get(fold(table.name))
        if found is None or self._clock() - found.time > _SECONDS:
            return count
        return max(count, min(2 * found.size, _MOST_KEYS))

    def put(self, table: Table, next: int, stop: int, size: int) -> None:
        """Store what is left of a new range."""
        with self._lock:
            self._ranges[fold(table.name)] = _Range(next, stop, size, self._clock())

    def clear(self) -> None:
        """Drop all keys: after a conflict, or a change of the schema."""
        with self._lock:
            self._ranges.clear()
