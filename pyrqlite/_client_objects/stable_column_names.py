"""Change a statement so that its results keep their names, and its values their places."""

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
    """Give each placeholder its number. Then any part of the text can be used in another statement."""
    edits = [Edit(each.start, each.stop, f"?{each.number}") for each in statement.placeholders.all]
    return rewrite(statement, edits)


def add_value(values: list[Value], value: Value) -> str:
    """Add a value, and return its placeholder."""
    values.append(value)
    return f"?{len(values)}"


def arranged(statement: Statement, values: Sequence[Value]) -> list[Value]:
    """Return the values for a statement with numbers. Those that it does not use need not travel."""
    used = {each.number for each in statement.placeholders.all}
    return [values[n - 1] if n in used else None for n in range(1, max(used, default=0) + 1)]
