"""Keep `last_insert_rowid()` and `changes()` correct during and after a script.

In a single statement, the driver replaces these calls with the connection's known values. In a
script, the values depend on earlier statements in the same request. No other client's write can run
between those statements, so once the script has written, the server's functions are correct on
every node.

If the script needs the rowid from before it started, the driver prepends statements that restore
that value. Without them, the script could see another client's rowid.
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum, auto

from pyrqlite._database.state.connection_state import ConnectionState
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._database.system_tables.tracked_tables import reset_before
from pyrqlite._plan.determinism.freezing.freeze import ConnectionValues, unknown_state
from pyrqlite._plan.effects.change_counters import (
    NO_ROWID,
    CounterEffects,
    needs_own_rowid,
    set_rowid,
    writes_internally,
)
from pyrqlite._plan.plan import Plan, WritePlan
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._protocol.sql_errors import fail_with, failure_message
from pyrqlite._sql import tree
from pyrqlite._sql.analyze import analyzes
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind

_UNKNOWN = "pyrqlite-unknown-rowid"
_CHECKED_ROWID = f"coalesce(nullif(last_insert_rowid(), {NO_ROWID}), {fail_with(_UNKNOWN)})"


class _OtherEffect(Enum):
    """The effect of a statement other than DML on the counters."""

    NONE = auto()
    UNKNOWN = auto()  # DDL that writes rows


class ScriptCounters:
    """Tracks a connection's last rowid and change counters across the statements in a script."""

    def __init__(self, state: ConnectionState, statements: Sequence[Statement]) -> None:
        self._state = state
        self._counts: list[CounterEffects | _OtherEffect] = []  # one item per statement
        # Whether the script's DDL may have added foreign keys that the cached schema lacks.
        self._may_add_keys = False

        # Statements sent before the script to restore last_insert_rowid().
        self.lead: Sequence[WireStatement] = []
        rowid_sql = None
        if any(map(needs_own_rowid, statements)):
            self.lead = set_rowid(state.last_insert_rowid)
            rowid_sql = _CHECKED_ROWID

        # The values or SQL to substitute for the counter functions in the next statement.
        self.values = ConnectionValues(rowid_sql, state.changes, state.total_changes)

    def add(self, plan: Plan, schema: Schema | None, *, is_current: bool) -> None:
        """Record a statement's effect on the counters, and update `values` for the next statement.

        `is_current` is true if `plan` reflects all earlier DDL in the script. `schema` is the
        cached schema, which may predate that DDL.
        """
        statement = plan.statement
        if isinstance(plan, WritePlan) and statement.kind is StatementKind.WRITE:
            counts = plan.counts
            if not is_current:
                counts = counts._replace(has_side_effects=True)
            self._counts.append(counts)
            self.values = replace(self.values, changes="changes()", total_changes=None)
            return

        if self._may_add_keys and schema is not None and schema.enforces_foreign_keys:
            schema = None
        if statement.verb == "ALTER" or statement.tree.has(tree.ForeignKeyClause):
            self._may_add_keys = True

        is_off = self._state.foreign_keys is False
        if writes_internally(statement, schema, has_foreign_keys_off=is_off, may_defer=True):
            self._counts.append(_OtherEffect.UNKNOWN)
            self.values = replace(self.values, changes=None, total_changes=None)
            return

        self._counts.append(_OtherEffect.NONE)
        has_internal_write = reset_before(statement) or analyzes(statement)
        if self.values.changes == "changes()" and has_internal_write:
            # The driver's internal write has overwritten the server's changes() value.
            self.values = replace(self.values, changes=None)

    def ignore_last(self, count: int, before: ConnectionValues) -> Sequence[WireStatement]:
        """Undo the effect of the last `count` statements, which are the driver's own writes.

        `before` is `values` before them. Return the statements to send after them, which keep the
        script from reading their rowid.
        """
        following = set_rowid() if self.lead else []
        self._counts[-count:] = [_OtherEffect.NONE] * (count + len(following))

        self.values = before
        if before.changes == "changes()":
            self.values = replace(before, changes=None)
        return following

    def record(self, results: Sequence[WireResult]) -> None:
        """Update the connection's counters from `results`, or raise the first statement error.

        `results` starts with the results of the `lead` statements.
        """
        state = self._state
        for result in results:
            if failure_message(result.error) == _UNKNOWN:
                raise unknown_state("last_insert_rowid")
            result.check()

        if results[0].rows_affected < 0:  # the response was lost
            self.forget()
            return

        for counts, result in zip(self._counts, results[len(self.lead) :], strict=False):
            if isinstance(counts, CounterEffects):
                cursor_result = CursorResult(rowcount=result.rows_affected)
                if counts.may_insert and not counts.is_ambiguous and cursor_result.rowcount:
                    cursor_result.lastrowid = result.last_insert_id  # None if the response was lost
                cursor_result.infer_changes(counts, 1)
                cursor_result.infer_rowid(counts)
                state.record(cursor_result)
            elif counts is _OtherEffect.UNKNOWN:
                state.forget()

        if self.lead:
            rowid = results[-1].last_insert_id
            state.record_rowid(None if rowid == NO_ROWID else rowid)

    def forget(self) -> None:
        """Mark the connection's counters as unknown if the script contains writes."""
        if any(counts is not _OtherEffect.NONE for counts in self._counts):
            self._state.forget()
