"""The ranges of integer primary keys that this process has reserved for new rows.

A transaction needs the key of a new row before its commit reaches the server. Without reserved ranges, each key
would cost a request, or concurrent transactions would choose the same one and conflict.

A process first reserves as many keys as it needs, then twice as many each time it has used them up. A range ends
when another client has reserved or inserted above it.

For a client that is far from the leader, each reservation is slow. So it begins with some spare keys, unless other
clients have ended a range of the table before: then they would only be gaps.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from pyrqlite._fork_safety import with_lock

_MAX_KEYS = 1000
_FIRST_KEYS_IF_FAR = 32


@dataclass
class _Range:
    next: int  # the first unused key
    stop: int  # the first key that is not reserved
    size: int  # how many keys were reserved


class KeyRanges:
    """The keys that this process has reserved, by the folded name of the table."""

    _lock: Any

    def __init__(self) -> None:
        self._ranges: dict[str, _Range] = {}
        self._reserving: set[str] = set()
        self._shared: set[str] = set()  # the tables of which a range has ended early
        with_lock(self, KeyRanges.clear)  # a forked process must not use the parent's keys

    def take(self, table: str, count: int, after: int) -> int | None:
        """Take `count` consecutive keys after `after`, and return the first; None if there are not enough."""
        with self._lock:
            found = self._ranges.get(table)
            if found is None or (first := max(found.next, after + 1)) + count > found.stop:
                return None
            found.next = first + count
            return first

    def unused(self, table: str) -> range:
        """Return what is left of the range. Its `stop` is 0 if there is none."""
        found = self._ranges.get(table)
        return range(0) if found is None else range(found.next, found.stop)

    def size(self, table: str, count: int, *, is_far: bool = False) -> int:
        """Return how many keys to reserve if `count` are needed."""
        found = self._ranges.get(table)
        if is_far and table not in self._shared:
            count = max(count, _FIRST_KEYS_IF_FAR)
        return count if found is None else max(count, min(2 * found.size, _MAX_KEYS))

    def put(self, table: str, next: int, stop: int, size: int) -> None:
        """Store what is left of a new range."""
        with self._lock:
            self._ranges[table] = _Range(next, stop, size)

    def drop(self, table: str) -> None:
        """Discard the range of a table, and remember that other clients insert into it too."""
        with self._lock:
            self._ranges.pop(table, None)
            self._shared.add(table)

    def clear(self) -> None:
        """Drop all keys: after a conflict, or a change of the schema."""
        with self._lock:
            self._ranges.clear()
            self._reserving.clear()

    @contextmanager
    def reserving(self, table: str) -> Iterator[None]:
        """Show other threads and tasks that a new range is on its way."""
        self._reserving.add(table)
        try:
            yield
        finally:
            self._reserving.discard(table)

    def is_reserving(self, table: str) -> bool:
        """Return whether a new range is on its way."""
        return table in self._reserving
