"""A cache of the rows that a transaction has already read.

Before a write can run in the sandbox, the affected rows must be loaded. An ORM has usually just
selected them, so caching that result saves a round trip.

Cached rows become invalid when their query is marked possibly stale, or is rerun on a newer
snapshot. The cache is bounded because a read-only connection may never commit. A miss only costs a
fetch.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from pyrqlite._plan.conflicts.predicate import Predicate, Row
from pyrqlite._plan.sandboxing.sandbox_plan import CachedRead
from pyrqlite._sql.parameters import ParameterSet
from pyrqlite._transaction.log.log_entries import LoggedStatement
from pyrqlite._transaction.log.read_set import ReadSet

_MAX_ROWS = 2000
_MAX_BYTES = 4 << 20


@dataclass(slots=True)
class CachedRows:
    """The rows matching a predicate, as returned by the query `read` at logical time `time`."""

    rows: Sequence[Row]
    read: LoggedStatement
    time: int

    def is_valid(self, read_set: ReadSet) -> bool:
        """Return whether the rows are still current as of the last version query."""
        # A rerun may return the same result even though other columns have changed.
        return self.read.time == self.time and not read_set.is_possibly_stale(self.read)


# A query result that is not indexed yet: the mapping from result rows to table rows, the query's
# parameters, the rows, and their size in bytes.
type _UnindexedRead = tuple[CachedRead, ParameterSet, CachedRows, int]


class RowCache:
    """A transaction's most recent query results.

    They are indexed by predicate lazily, when the sandbox first needs rows.
    """

    def __init__(self) -> None:
        self._reads: deque[_UnindexedRead] = deque()
        # The totals for `_reads`.
        self._rows = 0
        self._bytes = 0

        self._known: dict[Predicate, CachedRows] = {}
        self._known_bytes = 0
        # A query that selected only some columns cannot supply whole rows. For such a query, this
        # maps each row's key to all keys in the result, so that the rows can be fetched together.
        self._siblings: dict[Predicate, list[Predicate]] = {}

    def add_read(
        self,
        cached_read: CachedRead,
        values: ParameterSet,
        rows: Sequence[Row],
        read: LoggedStatement,
        size: int,
    ) -> None:
        """Cache a query's rows, evicting old results if needed. `size` is in bytes."""
        if size > _MAX_BYTES:
            return

        cached = CachedRows(rows[:_MAX_ROWS], read, read.time)
        self._reads.append((cached_read, values, cached, size))
        self._rows += len(cached.rows) or 1
        self._bytes += size

        if self._bytes + self._known_bytes > _MAX_BYTES:
            self._known = {}
            self._siblings = {}
            self._known_bytes = 0
        while self._rows > _MAX_ROWS or self._bytes > _MAX_BYTES:
            _, _, oldest, size = self._reads.popleft()
            self._rows -= len(oldest.rows) or 1
            self._bytes -= size

    def get(self, predicate: Predicate) -> CachedRows | None:
        """Return the cached rows that match `predicate`, or None on a cache miss."""
        while self._reads:
            self._index(*self._reads.popleft())
        self._known_bytes += self._bytes
        self._rows = 0
        self._bytes = 0

        return self._known.get(predicate)

    def with_siblings(self, predicates: Sequence[Predicate]) -> Sequence[Predicate]:
        """Return `predicates` plus predicates for the other rows that were read by the same queries.

        An application that updates one row of a result often updates all of its rows, so the driver
        prefetches for the whole result at once. Each result's rows are added only once.
        """
        if not self._siblings:
            return predicates

        extended = list(predicates)
        for predicate in predicates:
            for sibling in self._siblings.get(predicate, ()):
                self._siblings.pop(sibling, None)
                extended.append(sibling)
        return extended

    def _index(
        self, cached_read: CachedRead, values: ParameterSet, cached: CachedRows, _size: int
    ) -> None:
        if cached.read.is_void:
            return  # its plan may expect the columns of an outdated schema

        layout = cached_read.scan.layout
        if not cached.rows:
            if cached_read.is_only_by_key:
                predicate = cached_read.scan.only_predicate(values)
                if predicate:
                    self._known[predicate] = cached
        elif cached_read.row is not None:
            for shown in cached.rows:
                row = tuple(cached_read.row(shown))
                alone = CachedRows([row], cached.read, cached.time)
                for predicate in layout.predicates_of(row):
                    self._known[predicate] = alone
        elif cached_read.key is not None:
            keys = map(tuple, map(cached_read.key, cached.rows))
            predicates = [
                Predicate(layout.name, layout.keys[0], key) for key in keys if None not in key
            ]
            self._siblings.update(dict.fromkeys(predicates, predicates))
