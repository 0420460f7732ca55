"""Rows that plain reads have brought. With them "get, change, commit" needs no fetch."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._plan.workspace.covers import Cover, Row
from pyrqlite._plan.workspace.plan import Seed

# A connection that only reads may never commit.
_MOST_ROWS = 2000


class Fetched(NamedTuple):
    """The rows of a cover on the server, without the writes of the transaction."""

    rows: Sequence[Row]
    time: int  # by the clock of the version table


class _Read(NamedTuple):
    seed: Seed
    values: Row
    rows: Sequence[Row]
    time: int


class Seeds:
    """The latest reads of a transaction. They are not looked at before a write misses a cover."""

    def __init__(self) -> None:
        self._reads: deque[_Read] = deque()
        self._size = 0
        self._known: dict[Cover, Fetched] = {}
        # For the key of a row that was read in part: the keys of all rows of that read.
        self._siblings: dict[Cover, list[Cover]] = {}

    def add(self, seed: Seed, values: Row, rows: Sequence[Row], time: int) -> None:
        """Keep the result of a query."""
        self._reads.append(_Read(seed, values, rows[:_MOST_ROWS], time))
        self._size += max(len(self._reads[-1].rows), 1)
        while self._size > _MOST_ROWS:
            self._size -= max(len(self._reads.popleft().rows), 1)

    def get(self, cover: Cover) -> Fetched | None:
        """Return the rows of a cover, if a read has brought them."""
        while self._reads:
            self._index(self._reads.popleft())
        self._size = 0
        return self._known.get(cover)

    def take_siblings(self, cover: Cover) -> list[Cover]:
        """Return, once, the rows that were read with this one. A program that changes one often changes all."""
        siblings = self._siblings.get(cover, [])
        for each in siblings:
            self._siblings.pop(each, None)
        return siblings

    def _index(self, read: _Read) -> None:
        seed, layout = read.seed, read.seed.scan.layout
        if not read.rows:
            if seed.is_only_by_key and (cover := seed.scan.only_cover(read.values)):
                self._known[cover] = Fetched((), read.time)
        elif seed.row is not None:
            for shown in read.rows:
                row = tuple([shown[place] for place in seed.row])
                self._known.update(dict.fromkeys(layout.covers_of(row), Fetched([row], read.time)))
        elif seed.key is not None:
            keys = (tuple([shown[place] for place in seed.key]) for shown in read.rows)
            covers = [Cover(layout.name, layout.keys[0], key) for key in keys if None not in key]
            self._siblings.update(dict.fromkeys(covers, covers))
