"""Estimate what the dry runs of a transaction have cost.

In a dry run the server repeats all earlier writes and rolls them back, so many dry runs take quadratic time. As the
cost grows, the workspace may fetch more rows instead. If that does not help, the program gets a warning that names
the cause; otherwise it would only see its transaction slow down.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite.errors import PerformanceWarning, warn

# The unit of cost is the time that it takes to fetch one row. These are estimates.
_REQUEST_COST, _WRITE_COST = 1000, 20
_BYTES_FOR_ONE_UNIT = 128  # through the Raft log
# The warning comes after so many dry runs. By then the workspace has tried its largest fetches.
_MAX_DRY_RUNS = 100


class DryRunCost:
    """Counts dry runs, and warns once if they are many."""

    def __init__(self) -> None:
        self.rows = 0  # so many could have been fetched instead
        self.count = 0
        self._cause = ""  # of the next dry run
        self._first_writes: dict[str, str] = {}  # for each table, the cause that has made it stale

    def set_cause(self, statement: str, reason: object, rw_sets: ReadWriteSets) -> None:
        """Record why a statement needs a dry run."""
        cause = f"{statement[:500]!r} needs one, because {reason}"
        earlier = {self._first_writes.get(table, cause) for table in rw_sets.tables} - {cause}
        self._cause = f"{cause}. Before that, {min(earlier)}" if earlier else cause
        for table in rw_sets.written:
            self._first_writes.setdefault(table, cause)

    def add_values(self, values: Sequence[object]) -> None:
        """Count the values of a write in advance. With a large blob, even the first dry run is too costly."""
        for value in values:
            if type(value) is str or type(value) is bytes:
                self.rows += len(value) // _BYTES_FOR_ONE_UNIT

    def add(self, writes: Sequence[Write]) -> None:
        """Count a dry run that is about to repeat these writes."""
        self.rows += _REQUEST_COST + sum(_WRITE_COST + write.rowcount for write in writes)
        self.count += 1
        if self.count == _MAX_DRY_RUNS:
            warn(
                f"this transaction gets slower with each statement: it has needed {self.count} dry runs, and "
                f"each sends all its earlier writes again. {self._cause}. Commit more often, or use executemany "
                "or a pipeline",
                PerformanceWarning,
            )
