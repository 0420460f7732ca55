"""Take the locks of a FOR UPDATE clause in a subquery or CTE, before its statement runs."""

from collections.abc import Callable
from contextlib import suppress

from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._plan.locked_subquery import LockedSubquery, query_of_tables
from pyrqlite._plan.row_locks import CannotClaimError
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow


def lock_subquery(
    statement: Statement,
    parameter_sets: ParameterSets,
    schema: Schema | None,
    run: Callable[[Statement, ParameterSets], Flow[CursorResult]],
) -> Flow[tuple[Statement, ParameterSets]]:
    """Lock the subquery's rows by calling `run`. Return the statement that is left to run."""
    subquery = None
    if len(parameter_sets) == 1:
        with suppress(CannotClaimError):
            subquery = LockedSubquery(statement, schema, parameter_sets[0])

    if subquery is not None:
        cursor_result = yield from run(subquery.query, [subquery.values])
        confined, values = subquery.confined(cursor_result.rows)
        return confined, [values]

    if not statement.is_dml:  # a query locks its tables itself
        return statement, parameter_sets
    if parameter_sets:
        yield from run(query_of_tables(statement), [()])
    return statement.variant(statement.text), parameter_sets
