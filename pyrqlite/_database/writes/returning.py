"""Writes with RETURNING: the text to send, and the rows in its result.

rqlite's JSON does not preserve every value, and a write cannot be repeated to read its rows in another way. So
the clause is rewritten beforehand to make SQLite encode them (`_plan/packing/packed_returning.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NoReturn

from pyrqlite._database.delivery.dry_run import dry_run
from pyrqlite._database.schema_loader import current_schema, learn_columns
from pyrqlite._database.state.session import Outcome, Session
from pyrqlite._plan.binding.result_columns import EXACT, HEX, with_long_reals
from pyrqlite._plan.packing.packed_returning import PackedReturning, view_returned
from pyrqlite._plan.plan import WritePlan
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import Item, Result, item
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import bind_stored
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import NotSupportedError
from pyrqlite.types import Value


def returning_text(session: Session, plan: WritePlan) -> Flow[tuple[str, PackedReturning]]:
    """Return the text to send for a write with RETURNING, and how to unpack its rows.

    Raises ProgrammingError for bad syntax or a missing table, and NotSupportedError if values would not be exact.
    """
    statement, schema = plan.statement, plan.schema
    write = statement.tree
    if not isinstance(write, tree.Write):
        return (yield from _refuse(session, statement))
    name = write.target.name
    if _is_missing(name, schema):  # another program may just have created it
        session.database.expire_schema()
        schema = yield from current_schema(session)
        plan = WritePlan.of(statement, schema)
        if _is_missing(name, schema):
            written = ".".join(part.text for part in name.walk(tree.Name))
            raise statement_error(f"no such table: {written}")
    if schema is not None and (view := view_returned(statement, schema)):
        yield from learn_columns(session, schema, view)
    return plan.returning.text(_packing(session)), plan.returning


def _packing(session: Session) -> str:
    packing = HEX if session.has_text_factory else EXACT
    return (
        packing if session.database.capabilities.has_exact_json_reals else with_long_reals(packing)
    )


def row_query(session: Session, plan: WritePlan, values: Sequence[Value]) -> Item | None:
    """Return a query for the single row of a RETURNING clause, as one text with a line for each packed array.

    The text is stored with the idempotency key, so that the row survives a lost answer. Return None without
    `exactly_once`, or if the plan cannot identify the row.
    """
    if not session.options.exactly_once or (row := plan.returned_row) is None:
        return None
    bound = bind_stored([operand.value(values) for _, operand in row.key if operand])
    terms = [
        f"{column} = {bound.templates.get(n, '{}').format('?') if operand else 'last_insert_rowid()'}"
        for n, (column, operand) in enumerate(row.key, 1)
    ]
    lines = "||char(10)||".join(plan.returning.arrays(_packing(session)))
    text = f"SELECT {lines} FROM {row.table} WHERE changes() = 1 AND {' AND '.join(terms)}"
    return item(text, bound.values)


def returned(result: Result, packed: PackedReturning) -> Outcome:
    """Return the rows of a RETURNING. Raises NotSupportedError if the result lacks them."""
    if result.columns is None:
        raise NotSupportedError(
            "the statement was applied, but this server does not show the rows of its RETURNING: "
            "read them by a SELECT"
        )
    rows, lastrowid = packed.rows(result.values)
    return Outcome(list(packed.columns), rows, len(rows), lastrowid)


def _is_missing(name: tree.ObjectName, schema: Schema | None) -> bool:
    return not (schema is None or name.folded in schema.tables or name.folded in schema.views)


def _refuse(session: Session, statement: Statement) -> Flow[NoReturn]:
    """Raise the error for syntax that the grammar does not know: SQLite's, if it has one."""
    explain = item(f"EXPLAIN {statement.text}", [None] * statement.placeholders.count)
    [result] = (yield from dry_run(session, [explain])).results
    # What is missing may be in an open transaction.
    if not (result.error or "").startswith("no such "):
        result.check()
    raise NotSupportedError(
        "the driver cannot parse this statement, so the values of its RETURNING would not be exact: "
        "nothing was applied; nest it less deeply, or read the rows by a SELECT"
    )
