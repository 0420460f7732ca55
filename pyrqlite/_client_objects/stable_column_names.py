"""Rewrite a statement without changing the names of its result columns or the meaning of its placeholders.

SQLite names a result column by its text, and numbers each `?` by its position. A plain edit of the text would
therefore change `cursor.description`, or bind values to the wrong places.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.types import Value


def rewrite(statement: Statement, edits: Sequence[Edit]) -> Statement:
    """Return the statement with these edits. SQLite names a result by its text, so a changed one gets an alias."""
    columns = [each for each in statement.tree.walk(tree.ResultColumn) if each.alias is None]
    aliases = [
        Edit(column.stop, column.stop, f" AS {quote_name(column.label)}")
        for column in columns
        if any(column.start <= edit.start < column.stop for edit in edits)
    ]
    return statement.variant(splice(statement.text, [*edits, *aliases])) if edits else statement


def with_numbers(statement: Statement) -> Statement:
    """Return the statement with `?1`, `?2` ... for its placeholders, so that any part can be used elsewhere."""
    edits = [Edit(each.start, each.stop, f"?{each.number}") for each in statement.placeholders.all]
    return rewrite(statement, edits)


def add_value(values: list[Value], value: Value) -> str:
    """Add a value, and return its placeholder."""
    values.append(value)
    return f"?{len(values)}"


def arranged(statement: Statement, values: Sequence[Value]) -> list[Value]:
    """Return the values for a statement with numbered placeholders, with None for those that it does not use."""
    used = {each.number for each in statement.placeholders.all}
    return [values[n - 1] if n in used else None for n in range(1, max(used, default=0) + 1)]
