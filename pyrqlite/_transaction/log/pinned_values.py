"""Decide whether a transaction's results can have shown a time or random value from a trigger.

Each write gives its triggers its own time and random key. Until a result can depend on them, the
commit may use a later time, so that times follow the order of commits, and dry runs may skip the
slow cipher. From then on, every run of the writes produces the values that the commit stores.

A doubtful result counts as showing them. If one is missed, validation reports a conflict.
"""

from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._plan.plan import Plan
from pyrqlite._plan.volatile_columns import (
    VolatileColumns,
    decides_outcome,
    may_read,
    reaches,
    volatile_after,
)
from pyrqlite._transaction.log.log_entries import Write


class PinnedValues:
    """The columns that a transaction's pinned values can reach. ROLLBACK TO resets nothing."""

    def __init__(self) -> None:
        self.are_shown = False
        self._columns: VolatileColumns = frozenset()

    def follow_query(self, query: Plan, rw_sets: ReadWriteSets) -> bool:
        """Record a query before it runs. Return whether it is the first to show a value."""
        if self.are_shown or not self._reaches(rw_sets):
            return False

        self.are_shown = may_read(query.statement, query.schema, self._columns)
        return self.are_shown

    def follow_write(self, write: Write) -> bool:
        """Record a write before it runs. Return whether it is the first to show a value."""
        plan = write.plan
        earlier = self._columns
        uses_earlier = earlier and reaches(earlier, write.rw_sets)
        if not (uses_earlier or plan.trigger_inputs.has_rows):
            return False
        if self.are_shown or write.pins.has_own_inputs:
            return False

        statement = plan.statement
        self._columns = volatile_after(statement, plan.schema, earlier)
        if not statement.is_dml or decides_outcome(statement, plan.schema, self._columns):
            self.are_shown = True
        elif statement.has_returning or write.set_count > 1:  # it may see its own triggers' values
            self.are_shown = may_read(statement, plan.schema, self._columns)
        elif uses_earlier:
            self.are_shown = may_read(statement, plan.schema, earlier)
        return self.are_shown

    def follow_tables(self, rw_sets: ReadWriteSets) -> None:
        """Record a result, such as an error, that may depend on any column of its tables."""
        if self._reaches(rw_sets):
            self.are_shown = True

    def _reaches(self, rw_sets: ReadWriteSets) -> bool:
        return bool(self._columns) and reaches(self._columns, rw_sets)
