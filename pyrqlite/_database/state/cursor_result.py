"""The result of a statement, and the values of changes(), total_changes() and last_insert_rowid().

SQLite keeps these values for each connection, but all clients of rqlite share the server's connection. So the
driver keeps them itself. A value that it cannot derive is marked as unknown: a stale rowid would attach a child row
to the wrong parent.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pyrqlite._plan.effects.change_counters import CounterEffects
from pyrqlite.errors import (
    Error,
    IntegrityError,
    NotSupportedError,
    OutcomeUnknownError,
    ProgrammingError,
)


@dataclass(slots=True, eq=False)
class PendingRowid:
    """The rowid that a write may have made. In a transaction, a dry run or the commit can tell it later."""

    # The count of the write does not say whether it has made one.
    is_ambiguous: bool = False
    is_known: bool = False
    # Once it is known; None if the write has made none.
    value: int | None = None
    # It is the rowid of the write before, which an upsert may have left or made again in another table.
    is_repeated: bool = False
    # The table, if the write gives its rows the rowids after the largest one.
    appended_table: str | None = None

    def resolve(self, value: int | None) -> None:
        """Record the rowid, or None if the write has made none."""
        self.is_known, self.value = True, value


@dataclass(slots=True)
class CursorResult:
    """The result of a statement."""

    # Names and declared types; None if it returns no rows.
    columns: list[tuple[str, str]] | None = None
    rows: Sequence[tuple[Any, ...]] = ()
    # The rows changed by all parameter sets; -1 if it is not known, or no rows are counted.
    rowcount: int = -1
    # The new rowid, if it is known.
    lastrowid: int | None = None
    # The new rowid, if it is not known. If both are None, the statement has made none.
    pending_rowid: PendingRowid | None = None
    # The count of the last run; None if it is not known.
    changes: int | None = None
    # The count with the rows of triggers and foreign keys; None if it is not known.
    total_changes: int | None = None
    # The counts and the rowid come from a local SQLite, so nothing has to be inferred.
    is_complete: bool = False

    def infer_changes(self, counts: CounterEffects, runs: int) -> None:
        """Fill in `changes` and `total_changes` of a write, as far as they follow from `rowcount`."""
        if self.rowcount < 0:
            return
        if self.total_changes is None and not counts.has_side_effects:
            self.total_changes = self.rowcount
        if counts.is_view:
            self.changes = 0
        elif runs == 1 or self.rowcount == 0:
            self.changes = self.rowcount
        elif counts.is_one_row and self.rowcount == runs:
            self.changes = 1

    def infer_rowid(self, counts: CounterEffects) -> None:
        """Mark the rowid as unknown if the write may have inserted a row, but its result has no rowid."""
        if counts.may_insert and self.rowcount and self.lastrowid is None:
            self.pending_rowid = PendingRowid(counts.is_ambiguous)


@dataclass
class ConnectionState:
    """What the SQL functions of the same names return on this connection (None: unknown), and its PRAGMAs."""

    changes: int | None = 0
    total_changes: int | None = 0
    # The rowid of the last INSERT, if its outcome had none.
    pending_rowid: PendingRowid | None = None
    _rowid: int | PendingRowid | None = 0  # before that INSERT
    settings: frozenset[str] = frozenset()
    foreign_keys: bool | None = None  # None: as the server has them
    lock_timeout: float | None = None  # seconds, by PRAGMA busy_timeout

    @property
    def last_insert_rowid(self) -> int | None:
        """The last rowid that the connection has made; None if it is not known."""
        pending = self.pending_rowid
        if pending is None or (pending.is_known and pending.value is None):
            return self._earlier_rowid
        if pending.is_repeated and pending.value != self._earlier_rowid:
            return None  # an INSERT between the two was undone
        return pending.value

    @property
    def _earlier_rowid(self) -> int | None:
        return self._rowid.value if isinstance(self._rowid, PendingRowid) else self._rowid

    def record(self, cursor_result: CursorResult) -> None:
        """Remember the counts of an INSERT, REPLACE, UPDATE or DELETE."""
        self.changes = cursor_result.changes
        if self.total_changes is None or cursor_result.total_changes is None:
            self.total_changes = None
        else:
            self.total_changes += cursor_result.total_changes
        if cursor_result.lastrowid is not None:
            self.record_rowid(cursor_result.lastrowid)
        elif cursor_result.pending_rowid is not None:
            self.defer_rowid(cursor_result.pending_rowid)

    def record_rowid(self, rowid: int | None) -> None:
        """Remember the last rowid; None if it is not known."""
        self._rowid, self.pending_rowid = rowid, None

    def defer_rowid(self, pending: PendingRowid) -> None:
        """Make the last rowid unknown until `pending` is resolved.

        With the rowid of an earlier INSERT, a program would attach a child row to the wrong parent.
        """
        earlier = self.pending_rowid
        is_open = earlier is not None and not earlier.is_known and not earlier.is_ambiguous
        self._rowid = earlier if is_open else self.last_insert_rowid
        self.pending_rowid = pending

    def record_failure(self, error: BaseException, counts: CounterEffects, runs: int) -> None:
        """Forget what a failed write may have changed. SQLite keeps even the rowid of a row that it has undone."""
        if isinstance(error, NotSupportedError) and isinstance(error.__cause__, IntegrityError):
            self.forget()  # SQLite's FAIL would have kept and counted a part of it
        if isinstance(error, ProgrammingError | NotSupportedError):
            return  # it has not begun to run
        is_undone = isinstance(error, Error) and not isinstance(error, OutcomeUnknownError)
        is_simple = is_undone and runs == 1 and not counts.has_side_effects
        constraint = error.sqlite_errorname if isinstance(error, IntegrityError) else None
        # SQLite checks foreign keys and runs triggers after it has inserted the row.
        is_early = constraint not in (
            None,
            "SQLITE_CONSTRAINT_FOREIGNKEY",
            "SQLITE_CONSTRAINT_TRIGGER",
        )
        self.changes = 0 if is_early else None
        if not is_simple:
            self.total_changes = None
        if counts.may_insert and not (is_simple and is_early and counts.is_one_row):
            self.record_rowid(None)

    def forget(self) -> None:
        """Make `changes`, `total_changes` and `last_insert_rowid` unknown."""
        self.changes = self.total_changes = None
        self.record_rowid(None)
