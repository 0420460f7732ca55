"""Decide which columns a fetch may leave out, and what takes the place of their large values.

SQLite itself looks at some columns when it stores a row, whatever the statement reads. Those
columns are always fetched.
"""

import os

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Table

type ColumnSet = frozenset[tuple[str, str]]  # folded (table, column) pairs

LARGE_BYTES = 8192
# Random, so that no stored value is equal. The text is valid JSON, and never converts to a number.
_TEXT = f'"{os.urandom(8).hex()}"'
_BLOB = os.urandom(8)
STAND_INS = (_TEXT, _BLOB)


def omittable_columns(table: Table) -> set[tuple[str, str]]:
    """Return the table's columns that no key, index, CHECK or generated column uses."""
    used = {fold(column.name) for column in table.primary_key}
    used.update(*map(table.depends_on, table.indexes))
    used.update(*(key.columns for key in table.foreign_keys))
    used.update(*map(names_in, table.definition.walk(tree.Generated)))
    for check in table.checks:
        if table.strict or not _accepts_any_json(check):
            used |= names_in(check)

    names = {fold(column.name) for column in table.insertable} - used
    return {(fold(table.name), name) for name in names}


def with_stand_in(table: Table, name: str, value: str) -> str:
    """Wrap `value`, the SQL for the column `name`, so that a stand-in replaces large values."""
    column = table.column(name)
    stand_in = f"'{_TEXT}'"
    if table.strict and column and column.affinity == "BLOB":
        stand_in = f"x'{_BLOB.hex()}'"
    return f"iif(octet_length({value})>={LARGE_BYTES},{stand_in},{value})"


def _accepts_any_json(node: tree.AstNode) -> bool:
    """Return whether a CHECK is `json_valid(x)` or `json_valid(x) OR x IS NULL`, as in Django."""
    match node:
        case tree.Check(inner) | tree.Parentheses([inner]):
            return _accepts_any_json(inner)
        case tree.Binary(left, "OR", tree.Binary(tree.Reference(), "IS", tree.Literal(None))):
            return _accepts_any_json(left) and len(names_in(node)) == 1
        case tree.FunctionCall("json_valid", arguments=[tree.Reference()]):
            return True
    return False
