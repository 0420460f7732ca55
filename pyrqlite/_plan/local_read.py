"""Decide from its syntax whether the client's SQLite answers a query exactly as the server's does."""

from __future__ import annotations

from pyrqlite._plan.packing.columns import EXACT, known_columns
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement

# Names and declared types.
Columns = list[tuple[str, str]]


def plain_columns(statement: Statement, schema: Schema) -> Columns | None:
    """Return the columns of a query if all are columns of tables, or constants; else None."""
    query = statement.tree
    if statement.locks or not isinstance(query, tree.Query):
        return None
    if any(map(_may_print_real, query.walk(tree.Expression))):
        return None
    found = known_columns(statement, schema)
    if found is None:
        return _all_columns(query, schema)
    return None if EXACT in found.packings else found.described


def _may_print_real(expression: tree.Expression) -> bool:
    """Return whether it may make a text of a REAL. Versions of SQLite write different digits."""
    match expression:
        case tree.Binary(operator="||") | tree.Cast():
            return True
        case tree.Literal(value=float()):  # if it is compared with a TEXT column
            return True
    return False


def _all_columns(query: tree.Query, schema: Schema) -> Columns | None:
    """Return the columns of `SELECT * FROM table ...`, None for anything else."""
    if query.with_ is not None:  # a common table may hide a table of the same name
        return None
    match query.select:
        case tree.Select(
            columns=[tree.Star()],
            from_=tree.From([tree.Source(relation=tree.Table(name, arguments=None))]),
        ) if table := schema.table(name.folded):
            return [(column.name, column.declared_type.lower()) for column in table.columns]
    return None
