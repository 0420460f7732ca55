"""Change a statement so that its results keep their names, and its values their places."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement
from pyrqlite.types import Value

# The values of a statement after `with_named_values`.
NamedValues = dict[str, Value]


def rewrite(statement: Statement, edits: Sequence[Edit]) -> Statement:
    """Return the statement with these edits. SQLite names a result by its text, so a changed one gets an alias."""
    columns = [each for each in statement.tree.walk(tree.ResultColumn) if each.alias is None]
    aliases = [
        Edit(column.stop, column.stop, f" AS {quote_name(column.label)}")
        for column in columns
        if any(column.start <= edit.start < column.stop for edit in edits)
    ]
    return statement.variant(splice(statement.text, [*edits, *aliases])) if edits else statement


def with_named_values(
    statement: Statement, values: Sequence[Value]
) -> tuple[Statement, NamedValues]:
    """Give each placeholder a name. Then any part of the text can be used in another statement."""
    edits = [Edit(each.start, each.stop, f":p{each.number}") for each in statement.placeholders.all]
    named = {f"p{number}": value for number, value in enumerate(values, 1)}
    return rewrite(statement, edits), named


def add_value(values: NamedValues, value: Value) -> str:
    """Add a value, and return its placeholder."""
    name = f"p{len(values) + 1}"
    values[name] = value
    return f":{name}"


def arranged(statement: Statement, values: NamedValues) -> list[Value]:
    """Return the values that a statement uses, in its order."""
    return [values[name or ""] for name in statement.placeholders.names]
