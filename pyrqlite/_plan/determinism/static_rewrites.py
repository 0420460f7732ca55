"""The steps before `freeze` that depend on nothing but a statement and the schema."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._plan.determinism.computed_times import guard_computed_times
from pyrqlite._plan.determinism.defaults import expand_defaults
from pyrqlite._plan.determinism.random_values import guard_random_values
from pyrqlite._plan.determinism.tie_breaking import break_ties
from pyrqlite._plan.determinism.volatile_calls import Calls, calls_in
from pyrqlite._plan.determinism.warnings import Cause, extension_clocks, write_causes
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind


class Constants(NamedTuple):
    """How a statement becomes the same on every node."""

    statement: (
        Statement  # with its DEFAULTs, keys for ties, and tests for what only the server knows
    )
    calls: Calls  # what `freeze` replaces in it
    causes: Sequence[Cause] = ()  # what may differ between nodes even so
    counts_rows: bool = False  # the server refuses it if it finds more than one row


def plan_constants(statement: Statement, schema: Schema | None) -> Constants:
    """Return a statement that is ready for `freeze`. Raises NotSupportedError if constants cannot serve."""
    if statement.kind is StatementKind.READ:
        return Constants(statement, calls_in(statement))
    expanded = expand_defaults(break_ties(statement, schema), schema) if schema else statement
    guarded = guard_computed_times(expanded, schema)
    counted = guard_random_values(guarded)
    calls = calls_in(counted)
    causes = write_causes(statement, schema) if schema else ()
    return Constants(
        counted, calls, (*causes, *extension_clocks(calls.all)), counted is not guarded
    )
