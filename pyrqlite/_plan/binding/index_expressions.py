"""Rewrite an index's expressions for use in a query on its table."""

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Index, Table
from pyrqlite._sql.statement import parse
from pyrqlite._sql.text_edits import Edit, splice_span


def qualified_sql(expression: tree.Expression, index: Index, table: Table, alias: str) -> str:
    """Return an expression in the definition of `index`, with its columns qualified by `alias`."""
    edits = []
    for reference in expression.walk(tree.Reference):
        if column := table.column(reference.name.folded):
            qualified = f"{quote_name(alias)}.{quote_name(column.name)}"
            edits.append(Edit(reference.start, reference.stop, qualified))
    return splice_span(index.sql, expression.start, expression.stop, edits)


def expression_tree(sql: str) -> tree.Expression:
    """Parse an expression that is known to be valid."""
    query = parse(f"SELECT {sql}").tree
    return next(query.walk(tree.ResultColumn)).value
