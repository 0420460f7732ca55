"""Recognize a retry that would miss the rows which a failed `executemany` has read ahead.

In `executemany(sql, map(clean, reader))`, each call has a new iterator, but all take their rows from
`reader`. The unused rows cannot go to the next call, whose wrapper may do something else, so it
raises instead. Only the garbage collector can tell what a wrapper refers to.

| rule                                                  | without it                               |
|-------------------------------------------------------|------------------------------------------|
| the two iterators share a source                      | an empty batch after an error would fail |
| the source has not been rewound or given a new query  | a program could not start over           |
| the retry is empty, or the first call took only part  | a shared counter would pass for a source |
"""

from __future__ import annotations

import gc
import io
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from inspect import GEN_CLOSED, getgeneratorstate
from itertools import count, cycle, islice, repeat
from types import CellType, GeneratorType
from typing import Any

# `map`, `zip` and `chain` keep their iterators in a tuple. A longer tuple holds rows.
_MAX_ARGUMENTS = 8


@dataclass(slots=True, eq=False)
class Position:
    """Identifies the result of a cursor, and the offset of a file."""

    description: Any
    rowcount: int
    offset: int | None

    @classmethod
    def of(cls, iterator: Iterator[Any]) -> Position:
        """Return the current position. It is constant for other kinds of iterator."""
        try:
            offset = iterator.tell() if isinstance(iterator, io.IOBase) else None
        except (OSError, ValueError):  # a pipe, a closed file, or a text file between two lines
            offset = None
        description = getattr(iterator, "description", None)
        return cls(description, getattr(iterator, "rowcount", -1), offset)

    def is_same(self, other: Position) -> bool:
        """Return whether the iterator has not started over between the two positions."""
        if self.offset != other.offset:
            return False
        if self.rowcount < 0:  # `sqlite3` counts no rows, but describes each result anew
            return self.description is other.description
        return (self.description, self.rowcount) == (other.description, other.rowcount)


def sources_of(iterator: Iterator[Any], *, with_closures: bool = False) -> list[Iterator[Any]]:
    """Return `iterator` and the iterators that it refers to, directly or through others.

    A suspended generator refers to the iterators of its loops. Before it starts, they may be only
    in its closure.

    >>> lines = iter(["a", "b"])
    >>> lines in sources_of(zip(map(str.upper, lines)))
    True
    """
    found = {id(iterator): iterator}
    waiting: list[object] = [iterator]
    while waiting:
        holder = waiting.pop()
        for item in gc.get_referents(holder):
            if type(item) is CellType:
                is_followed = with_closures
            elif type(item) is tuple:
                is_followed = len(item) <= _MAX_ARGUMENTS and type(holder) is not tuple
            else:
                is_followed = issubclass(type(item), Iterator) and id(item) not in found
                if is_followed:
                    found[id(item)] = item
            if is_followed:
                waiting.append(item)
    return list(found.values())


class ReadAhead:
    """The iterators from which a failed call has taken rows that it did not use.

    `sources` is the result of `sources_of`. `has_ended` tells whether the call read all rows.
    """

    def __init__(self, sources: list[Iterator[Any]], *, has_ended: bool) -> None:
        self.iterator = _reference(sources[0])
        #: Whether the sources may have more rows, after those that the call has taken.
        self.is_partial = not has_ended or any(isinstance(source, islice) for source in sources)

        self._sources = [
            (_reference(source), Position.of(source))
            for source in sources
            if source is sources[0] or self._may_supply_rows(source, has_ended)
        ]

    def _may_supply_rows(self, source: Iterator[Any], has_ended: bool) -> bool:
        if isinstance(source, count | cycle | repeat):
            return False
        if isinstance(source, GeneratorType) and not self.is_partial:
            return getgeneratorstate(source) == GEN_CLOSED
        # A call stops early when its generator runs queries, for which it may have a cursor.
        return has_ended or not hasattr(source, "description")

    def is_continued_by(self, iterator: Iterator[Any]) -> bool:
        """Return whether `iterator` uses some of the sources, from where the call has left them."""
        used = set(map(id, sources_of(iterator, with_closures=True)))
        are_unmoved = [
            position.is_same(Position.of(source))
            for reference, position in self._sources
            if (source := reference()) is not None and id(source) in used
        ]
        return bool(are_unmoved) and all(are_unmoved)


def _reference(iterator: Iterator[Any]) -> Callable[[], Iterator[Any] | None]:
    """Refer to an iterator weakly if possible, because a cursor or a file may hold a lock."""
    try:
        return weakref.ref(iterator)
    except TypeError:
        return lambda: iterator
