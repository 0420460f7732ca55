"""What a transaction knows about the integer primary keys of its tables.

The driver chooses the key of a new row before the commit, so that `lastrowid` needs no dry run. The server has not
seen the transaction's earlier writes. Without this record, a new key could repeat or precede one of theirs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pyrqlite._plan.conflicts.conflict_ranges import (
    BUCKET_MASK,
    WRITES_ALL,
    ConflictRange,
    Partition,
)
from pyrqlite._plan.keys.max_key_changes import KeyChanges


class GivenKeys(NamedTuple):
    """The part of `OwnKeys` that a savepoint restores."""

    largest: Mapping[str, int]
    unknown: frozenset[str]
    last: Mapping[str, int]


class OwnKeys:
    """The keys that the next new row of each table has to follow. Names of tables are folded."""

    def __init__(self) -> None:
        # The largest key that the writes have given.
        self.largest: dict[str, int] = {}
        # The last reserved key that the transaction has taken. It was larger than all committed ones.
        self.taken: dict[str, int] = {}
        # Without reservations: the key before SQLite's next one, as long as that is known.
        self.last: dict[str, int] = {}
        # The tables in `last` with AUTOINCREMENT: the keys of deleted or skipped rows are not used again.
        self.sequences: set[str] = set()
        # The program has seen sqlite_sequence, which a reservation would change.
        self.has_read_sequences = False
        # The tables in which a write has let the server find the key after all reserved ones.
        self.after_reserved: set[str] = set()
        # When the driver first chose a key for each table, by the clock of the version table.
        self._times: dict[str, int] = {}
        self._unknown: set[str] = set()
        self._ever_unknown: set[str] = set()  # also by undone writes

    def are_known(self, table: str) -> bool:
        """Return whether no write may have given the table a key above `largest`."""
        return self._unknown.isdisjoint((table, WRITES_ALL))

    def were_known(self, table: str) -> bool:
        """Return whether no write, not even an undone one, may have given the table an unknown key."""
        return self._ever_unknown.isdisjoint((table, WRITES_ALL))

    def first_read_time(self, table: str, now: int) -> int:
        """Return when the driver first chose a key for a table. The first call records `now`."""
        return self._times.setdefault(table, now)

    def add_after_reserved(self, table: str) -> None:
        """Record a write whose key the server finds after all reserved ones."""
        self.after_reserved.add(table)

    def add(self, changes: KeyChanges, write_set: frozenset[ConflictRange]) -> None:
        """Record the keys of a write, and forget SQLite's next key where the write may have changed it."""
        self._unknown |= changes.unknown
        self._ever_unknown |= changes.unknown
        if (table := changes.table) is not None:
            self.largest[table] = max(self.largest.get(table, 0), changes.largest)
            if table in self.last:
                self.last[table] = max(self.last[table], changes.largest)
        if not self.last:
            return
        self.last = {
            table: key
            for table, key in self.last.items()
            if changes.unknown.isdisjoint((table, WRITES_ALL))
            and (
                table not in changes.reduced
                or table in self.sequences
                or write_set.isdisjoint(_ranges_of(table, key))
            )
        }

    def forget_last(self) -> None:
        """Forget SQLite's next keys, since a writer without the lock has taken one."""
        self.last = {}

    def given(self) -> GivenKeys:
        """Return a copy of the state that `rollback_to` restores, for a savepoint."""
        return GivenKeys({**self.largest}, frozenset(self._unknown), {**self.last})

    def rollback_to(self, given: GivenKeys) -> None:
        """Restore the state of a savepoint. SQLite also restores its next keys."""
        self.largest, self.last, self._unknown = {**given.largest}, {**given.last}, {*given.unknown}


def _ranges_of(table: str, key: int) -> tuple[ConflictRange, ConflictRange]:
    return ConflictRange.unspecified_rows(table), Partition.by_key(table).conflict_range(
        key & BUCKET_MASK
    )
