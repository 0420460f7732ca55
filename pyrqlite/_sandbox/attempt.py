"""What one run of a transaction's statement in a sandbox has found."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import apsw

from pyrqlite._plan.covers import Cover
from pyrqlite._plan.sandbox_plan import SandboxPlan
from pyrqlite.types import Value

# The results of calls that read the clock, by function and arguments. Each run of a statement gets the same ones.
ClockReadings = dict[tuple[Value, ...], Value]


@dataclass(slots=True)
class Attempt:
    """One run of a statement. If covers are `missing`, it was undone, and the other fields mean nothing."""

    plan: SandboxPlan
    reserved: range  # keys of its target that no row has
    readings: ClockReadings
    missing: dict[Cover, None] = field(default_factory=dict)  # an ordered set
    # The covers of the reserved keys that it has met.
    free: dict[tuple[object, ...], None] = field(default_factory=dict)
    columns: list[tuple[str, str]] = field(default_factory=list)  # names and declared types
    rows: list[tuple[Any, ...]] = field(default_factory=list)
    count: int = 0  # of changed rows, in all runs
    changes: int = 0  # the same, in the last run
    total_changes: int = 0  # with those of triggers and foreign keys
    rowid: int | None = None  # of the last row that it has inserted, if that is a column
    has_implicit_rowid: bool = False  # if it is not: the commit makes it
    error: apsw.ConstraintError | None = None
    # Tables whose rows may be in what it shows or writes.
    read: set[str] = field(default_factory=set)
    checked: set[str] = field(default_factory=set)  # tables that could only make it fail
    refusal: str = ""  # why the server has to run it
    with_automatic_keys: set[str] = field(default_factory=set)  # tables in which SQLite made a key
    # Implicit ones, with their tables.
    new_rowids: list[tuple[str, int]] = field(default_factory=list)
    ticks: int = 0
    shows_next_key: bool = False  # a new rowid of its target follows from the other rows

    @property
    def told(self) -> Sequence[tuple[Any, ...]]:
        """All that the program learns, in the form of rows."""
        if self.error is not None:
            return [(str(self.error),)]
        if self.plan.target is None:
            return self.rows
        total = self.total_changes if self.plan.counts_all else None
        return [(self.count, self.changes, total, self.rowid, self.has_implicit_rowid), *self.rows]
