"""Keep `last_insert_rowid()` and `changes()` right in a script, and after it.

For a single statement the driver replaces these functions with the values of its connection. In a script it
cannot: they depend on earlier statements of the same request. But nothing runs between those statements, so the
server's own functions are right, on every node, once the request has set their values. If the script needs the
rowid from before it, extra statements set that first. Otherwise it would read the rowid of another client.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pyrqlite._database.state.cursor_result import ConnectionState, CursorResult
from pyrqlite._database.system_tables.tracked_tables import reset_before
from pyrqlite._plan.determinism.freeze import ConnectionValues, unknown_state
from pyrqlite._plan.effects.change_counters import (
    NO_ROWID,
    CounterEffects,
    needs_own_rowid,
    set_rowid,
    writes_internally,
)
from pyrqlite._plan.plan import Plan, WritePlan
from pyrqlite._protocol.messages import WireResult
from pyrqlite._protocol.sql_errors import fail_with
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind

_UNKNOWN = "pyrqlite-unknown-rowid"
_CHECKED_ROWID = f"coalesce(nullif(last_insert_rowid(), {NO_ROWID}), {fail_with(_UNKNOWN)})"


class ScriptCounters:
    """Follows the state of a connection through the statements of one request."""

    def __init__(self, state: ConnectionState, statements: Sequence[Statement]) -> None:
        self._state = state
        # Of each statement so far: True for DDL that writes rows, False for other statements without a count.
        self._counts: list[CounterEffects | bool] = []
        # Whether its DDL may have made foreign keys that the stored schema lacks.
        self._may_add_keys = False
        rowid = state.last_insert_rowid
        # The statements that come before those of the script.
        self.lead = (
            set_rowid(NO_ROWID if rowid is None else rowid)
            if any(map(needs_own_rowid, statements))
            else []
        )
        # What replaces the functions in the next statement.
        self.values = ConnectionValues(
            _CHECKED_ROWID if self.lead else None, state.changes, state.total_changes
        )

    def add(self, plan: Plan, schema: Schema | None, *, is_current: bool) -> None:
        """Record the next statement, and update `values` for the one after it.

        `is_current` says whether its plan knows all earlier DDL of the script. `schema` may be older than that
        DDL.
        """
        if isinstance(plan, WritePlan) and plan.statement.kind is StatementKind.WRITE:
            counts = plan.counts
            self._counts.append(counts if is_current else counts._replace(has_side_effects=True))
            self.values = replace(self.values, changes="changes()", total_changes=None)
        else:
            if self._may_add_keys and schema is not None and schema.enforces_foreign_keys:
                schema = None
            self._may_add_keys |= plan.statement.verb == "ALTER" or plan.statement.tree.has(
                tree.ForeignKeyClause
            )
            is_off = self._state.foreign_keys is False
            self._counts.append(writes_internally(plan.statement, schema, has_keys_off=is_off))
            if self._counts[-1]:
                self.values = replace(self.values, changes=None, total_changes=None)
            elif self.values.changes == "changes()" and reset_before(plan.statement):
                # The server's count is now that of the driver's own UPDATE.
                self.values = replace(self.values, changes=None)

    def record(self, results: Sequence[WireResult]) -> None:
        """Remember the counts, or raise the error of a statement. `results` begin with those of `lead`."""
        state = self._state
        for result in results:
            if _UNKNOWN in (result.error or ""):
                raise unknown_state("last_insert_rowid")
            result.check()
        if results[0].rows_affected < 0:  # the answer was lost
            self.forget()
            return
        for counts, result in zip(self._counts, results[len(self.lead) :], strict=False):
            if isinstance(counts, CounterEffects):
                cursor_result = CursorResult(rowcount=result.rows_affected)
                if counts.may_insert and not counts.is_ambiguous and cursor_result.rowcount:
                    cursor_result.lastrowid = result.last_insert_id  # None if the answer was lost
                cursor_result.infer_changes(counts, 1)
                cursor_result.infer_rowid(counts)
                state.record(cursor_result)
            elif counts:
                state.forget()
        if self.lead:
            rowid = results[-1].last_insert_id
            state.record_rowid(None if rowid == NO_ROWID else rowid)

    def forget(self) -> None:
        """Make the state unknown, if the script has writes."""
        if any(self._counts):
            self._state.forget()
