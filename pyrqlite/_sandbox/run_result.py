"""The result of one attempt to run a statement in the sandbox, the client's private SQLite.

Some of the rows that a write needs become known only while it runs. So an attempt may end with a list of missing
predicates (sets of rows) instead of a result. The caller fetches them and tries again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import apsw

from pyrqlite._plan.conflicts.predicate import Predicate
from pyrqlite._plan.sandboxing.sandbox_plan import SandboxPlan
from pyrqlite.types import Value

# The results of calls that read the clock, by function and arguments. Each run of a statement gets the same ones.
ClockReadings = dict[tuple[Value, ...], Value]
_NO_TABLES = frozenset[str]()


class SandboxRun:
    """One run of a statement. If predicates are `missing`, it was undone, and the other fields mean nothing."""

    def __init__(self, plan: SandboxPlan, reserved: range, readings: ClockReadings) -> None:
        self.plan, self.readings = plan, readings
        self.reserved = reserved  # keys of its target that no row has
        self.missing: dict[Predicate, None] = {}  # an ordered set
        # The predicates of the reserved keys that it has met.
        self.free: dict[tuple[object, ...], None] = {}
        self.rows: list[tuple[Any, ...]] = []
        # The changed rows: of all runs, of the last one, and with those of triggers and foreign keys.
        self.count = self.changes = self.total_changes = 0
        self.rowid: int | None = None  # of the last row that it has inserted, if that is a column
        self.read: set[str] = set()  # tables whose rows may be in what it shows or writes
        self.checked: set[str] = set()  # tables that could only make it fail
        self.refusal = ""  # why the server has to run it
        self.new_rowids: list[tuple[str, int]] = []  # implicit ones, with their tables
        self.error: apsw.ConstraintError | None = None
        # Its last new row has a rowid that is no column: the commit makes it.
        self.has_implicit_rowid = False
        self.shows_next_key = False  # a new rowid of its target follows from the other rows
        self.with_automatic_keys = _NO_TABLES  # tables in which SQLite made a key
        self.ticks = 0

    @property
    def columns(self) -> list[tuple[str, str]]:
        """The names and declared types of its result."""
        return self.plan.described[0] if self.plan.described else []

    def visible_result(self) -> Sequence[tuple[Any, ...]]:
        """Return all that the program learns from the statement, as rows, to compare a replay with."""
        if self.error is not None:
            return [(str(self.error),)]
        if self.plan.target is None:
            return self.rows
        total = self.total_changes if self.plan.counts_all else None
        return [(self.count, self.changes, total, self.rowid, self.has_implicit_rowid), *self.rows]
