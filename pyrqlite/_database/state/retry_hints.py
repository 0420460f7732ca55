"""Hints that one transaction leaves for the next, so that a retry avoids the same conflict."""

from __future__ import annotations

from dataclasses import dataclass

from pyrqlite._plan.conflicts.conflict_ranges import is_unspecified_rows
from pyrqlite.errors import SerializationError

# A retry helper's fourth attempt holds the database lock, so its write cannot have lost a race.
_MAX_LOST_RACES = 3


@dataclass(slots=True)
class RetryHints:
    """Information from earlier transactions that helps the next transaction avoid a conflict."""

    # The last transaction had a conflict, so the next one reads from the leader.
    has_conflicted: bool = False
    # A write may have an error that only the server finds, so the next transaction uses dry runs.
    skips_sandbox: bool = False
    # The number of conflicts since `clear_conflict` in which a write violated a constraint.
    lost_races: int = 0
    # Lock names that other clients compete for. The next transaction locks them first.
    contended_names: frozenset[str] = frozenset()

    def record_conflict(self, error: SerializationError) -> None:
        """Set the hints for the next transaction after the previous one failed with `error`."""
        self.has_conflicted = True

        error_name = error.sqlite_errorname or ""
        if error_name == "SQLITE_BUSY_SNAPSHOT":
            self.skips_sandbox = False
        elif error_name.startswith("SQLITE_CONSTRAINT_"):
            # The sandbox checks these constraints, so it will see the row of the race's winner.
            # If violations keep coming, the sandbox may be missing their cause.
            self.lost_races += 1
            self.skips_sandbox = self.lost_races > _MAX_LOST_RACES
        else:
            # This includes the plain SQLITE_CONSTRAINT of a full-text index.
            self.skips_sandbox = True

        # Leave out each table's "unspecified rows" range, which stands for writes to unknown keys.
        # Every reader of the table depends on that range, so locking it would block clients that
        # use unrelated rows.
        self.contended_names = frozenset(
            name for name in error.names if not is_unspecified_rows(name)
        )

    def clear_conflict(self) -> None:
        """Reset the hints after a transaction that ended without a conflict.

        `contended_names` is kept, because a successful commit can also set it.
        """
        self.has_conflicted = False
        self.skips_sandbox = False
        self.lost_races = 0

    def take_contended_names(self) -> frozenset[str]:
        """Return the contended lock names and clear them."""
        names = self.contended_names
        self.contended_names = frozenset()
        return names
