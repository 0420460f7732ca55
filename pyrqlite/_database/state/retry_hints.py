"""Hints that one transaction leaves for the next, so that a retry avoids the same conflict."""

from __future__ import annotations

from dataclasses import dataclass

from pyrqlite._plan.conflicts.conflict_ranges import is_unspecified_rows
from pyrqlite.errors import SerializationError


@dataclass(slots=True)
class RetryHints:
    """Information from earlier transactions that helps the next transaction avoid a conflict."""

    # The last transaction had a conflict, so the next one reads from the leader.
    has_conflicted: bool = False
    # A write failed at commit. The next transaction skips the sandbox to get the server's error.
    has_failed_write: bool = False
    # Lock names that other clients compete for. The next transaction locks them first.
    contended_names: frozenset[str] = frozenset()

    def record_conflict(self, error: SerializationError) -> None:
        """Set the hints for the next transaction after the previous one failed with `error`."""
        self.has_conflicted = True
        self.has_failed_write = error.sqlite_errorname != "SQLITE_BUSY_SNAPSHOT"

        # Leave out each table's "unspecified rows" range, which stands for writes to unknown keys.
        # Every reader of the table depends on that range, so locking it would block clients that
        # use unrelated rows.
        self.contended_names = frozenset(
            name for name in error.names if not is_unspecified_rows(name)
        )

    def clear_conflict(self) -> None:
        """Reset `has_conflicted` and `has_failed_write`.

        `contended_names` is kept, because a successful commit can also set it.
        """
        self.has_conflicted = False
        self.has_failed_write = False

    def take_contended_names(self) -> frozenset[str]:
        """Return the contended lock names and clear them."""
        names = self.contended_names
        self.contended_names = frozenset()
        return names
