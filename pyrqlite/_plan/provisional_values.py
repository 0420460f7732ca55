"""Find the columns that get their final values only at the commit, and keep programs from relying on them.

The commit runs all writes of a transaction again, with their triggers. If a trigger stores the time or a random
number, the value that the transaction has seen until then is *provisional*: the commit stores another one.

    rule                                       without it
    a query or RETURNING that shows it warns   the program would silently hold a value that is never stored
    any other use is refused                   a write could do something else at the commit than it reported

Provisional values are tracked by column, not by row. So a statement that reads only older rows is treated in the
same way.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyrqlite._plan.binding.cascades import writes_of
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import reach, read_columns, views_in
from pyrqlite._plan.determinism.defaults import omitted_defaults
from pyrqlite._plan.plan import Plan
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import Volatility, sources_of
from pyrqlite.errors import NotSupportedError, ProvisionalValueWarning, warn

# A table and its column, both folded.
ColumnName = tuple[str, str]


def provisional_columns(plan: Plan, earlier: frozenset[ColumnName]) -> frozenset[ColumnName]:
    """Return the columns that are provisional after a write: the `earlier` ones, and those its triggers add."""
    write, schema = plan.statement, plan.schema
    if schema is None or not isinstance(write.tree, tree.Write):
        return earlier
    found: frozenset[ColumnName] = schema.keep(_after_triggers, write, schema, earlier)
    return found


def _after_triggers(
    write: Statement, schema: Schema, earlier: frozenset[ColumnName]
) -> frozenset[ColumnName]:
    """Add the columns that the triggers of a write fill from a clock, a random source or a provisional column."""
    names, found = {column for _, column in earlier}, {*earlier}
    for step in (step for each in reach(write, schema).triggers for step in writes_of(each)):
        if (table := schema.table(step.target.name.folded)) is None:
            continue
        # A subquery or a view may pass a provisional value on under any name.
        sources: list[tree.AstNode] = [*step.walk(tree.Query)]
        sources += [view.definition for view in views_in(sources, schema)]
        copies = any(names & names_in(each) for each in sources)
        for column, value in _values(step, table):
            is_hidden = (
                value is None or isinstance(value, tree.ResultColumn) or value.has(tree.Query)
            )
            if (is_hidden and copies) or (
                value is None
                or sources_of(value) & (Volatility.CLOCK | Volatility.RANDOM)
                or names & names_in(value)
            ):
                found.add((fold(table.name), column))
    # One trigger may copy what another has stored.
    return earlier if found == earlier else _after_triggers(write, schema, frozenset(found))


def check_use(plan: Plan, provisional: frozenset[ColumnName]) -> None:
    """Warn if a statement shows a provisional column. Raise NotSupportedError for any other use."""
    node = plan.statement.tree
    if not (provisional and plan.schema):
        return
    read = plan.schema.keep(read_columns, plan.statement, plan.schema)
    if read is None or isinstance(node, tree.AlterTable):
        read = {each for each in provisional if each[0] in names_in(node)}
    clauses = (each for each in node.children() if not isinstance(each, tree.Returning))
    computed_from = {name.name.folded for each in clauses for name in each.walk(tree.Reference)}
    for table, column in sorted(provisional & read):
        message = (
            f"{table}.{column} may hold a time or a random number from a trigger of this transaction, and the "
            "commit stores another one: use it only after the commit, or set it in the write itself and not in a "
            "trigger"
        )
        is_only_returned = isinstance(node, tree.Write) and not (
            column in computed_from or node.has(tree.TableRef)
        )
        if not (isinstance(node, tree.Query) or is_only_returned):
            raise NotSupportedError(message)
        warn(message, ProvisionalValueWarning)


def _values(step: tree.Write, table: Table) -> Iterator[tuple[str, tree.AstNode | None]]:
    """Yield each column that a write sets, with its expression, or with None if `SELECT *` hides that."""
    for assignment in step.walk(tree.Assignment):
        yield from ((name.folded, assignment.value) for name in assignment.columns)
    for column in table.definition.walk(tree.ColumnDefinition):
        yield from ((column.name.folded, each) for each in column.walk(tree.Generated))
    if not isinstance(step, tree.Insert):
        return
    yield from ((fold(each.name), each.default) for each in omitted_defaults(step, table))
    names = step.columns.folded if step.columns else [fold(each.name) for each in table.insertable]
    for core in step.source.cores if isinstance(step.source, tree.Query) else ():
        if isinstance(core, tree.Values):
            yield from (pair for row in core.rows for pair in zip(names, row.items, strict=False))
        elif any(isinstance(each, tree.Star) for each in core.columns):
            yield from dict.fromkeys(names).items()
        else:
            yield from zip(names, core.columns, strict=False)
