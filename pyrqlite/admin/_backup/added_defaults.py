"""Read the rows that are older than a column as their node does.

After `ADD COLUMN fee TEXT DEFAULT 0.00`, those rows have '0.00' in SQLite 3.53, and '0.0' in 3.55.
"""

import apsw

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_string
from pyrqlite._sql.schema import Table, affinity_of
from pyrqlite._sql.text_edits import Edit, splice

_VERSION_OFFSET = 96  # in the file's header, of the SQLite version that last wrote to it
_CONVERTS_DEFAULTS = 3_055_000
_TABLES = "SELECT rowid, sql FROM sqlite_schema WHERE type = 'table' AND sql LIKE '%default%'"


def read_defaults_as_written(database: apsw.Connection) -> None:
    """Quote such defaults for one connection to a backup, in a transaction that it must not commit."""
    _, header = database.read("main", 0, _VERSION_OFFSET, 4)
    if int.from_bytes(header) >= _CONVERTS_DEFAULTS:
        return

    changes = []
    for rowid, sql in database.execute(_TABLES).fetchall():
        quoted = _with_quoted_defaults(str(sql))
        if quoted != sql:
            changes.append((quoted, rowid))

    if changes:
        database.execute("BEGIN; PRAGMA writable_schema = ON")
        database.executemany("UPDATE sqlite_schema SET sql = ? WHERE rowid = ?", changes)
        database.execute("PRAGMA writable_schema = RESET")


def _with_quoted_defaults(sql: str) -> str:
    edits = []
    for column in Table("", "table", sql).definition.walk(tree.ColumnDefinition):
        for default in column.walk(tree.Default):
            # SQLite reads the literal with the type of the innermost CAST, if there is one.
            declared = column.type
            value = tree.unwrap(default.value)
            while isinstance(value, tree.Cast):
                declared = value.type
                value = tree.unwrap(value.operand)
            if declared is None or affinity_of(declared.words) != "TEXT":
                continue

            sign = ""
            number = value
            if isinstance(value, tree.Unary) and value.operator in ("+", "-"):
                sign = value.operator.strip("+")
                number = value.operand

            if isinstance(number, tree.Literal) and isinstance(number.value, float):
                text = sign + sql[number.start : number.stop]
                edits.append(Edit(value.start, value.stop, quote_string(text)))
    return splice(sql, edits)
