"""Find the row that has made an `executemany` violate a constraint, without storing anything."""

from collections.abc import Mapping, Sequence
from itertools import batched, chain, pairwise
from typing import Any

from pyrqlite._engine.batch_lookups import visible_schema
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema, Table
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, IntegrityError, NotSupportedError

type Columns = Mapping[str, Sequence[Any]]  # by folded name
type Place = tuple[int | None, str]  # a row's position, and text that names its columns


def find_place(connection: Connection, error: Error, name: str, sql: str, values: Columns) -> Place:
    """Return the place of `error`. Its text is empty if `error` already names the columns."""
    schema = connection._run(visible_schema(connection._session))
    table = schema.table(name) if schema else None
    if schema and table and error.sqlite_errorname == "SQLITE_CONSTRAINT_FOREIGNKEY":
        return _find_orphan(connection, schema, table, values)  # only a commit checks some keys

    is_wrong_rowid = error.sqlite_errorname == "SQLITE_MISMATCH"
    names = [column.name for column in table.primary_key] if table and is_wrong_rowid else []
    for label, check in pairwise(table.definition.walk(tree.Constraint) if table else ()):
        if isinstance(label, tree.ConstraintName) and str(error).endswith(f": {label.name.text}"):
            names = sorted({reference.name.text for reference in check.walk(tree.Reference)})
    position = _bisect(connection, str(error), sql, list(zip(*values.values(), strict=True)))
    return position, f" for {', '.join(names)}" if names else ""


def _find_orphan(connection: Connection, schema: Schema, table: Table, values: Columns) -> Place:
    for key in table.foreign_keys:
        parent = schema.table(key.parent) or table  # without a parent, the INSERT fails earlier
        names = key.parent_columns or [fold(column.name) for column in parent.primary_key]
        keys = list(zip(*(values.get(name, ()) for name in key.columns), strict=False))
        own = set(zip(*(values.get(name, ()) for name in names if parent is table), strict=False))
        equal = (f"{quote_name(name)} = given.column{place}" for place, name in enumerate(names, 2))
        lookup = f"SELECT 1 FROM {quote_name(parent.name)} WHERE {' AND '.join(equal)}"
        distinct = (row for row in dict.fromkeys(keys) if None not in row and row not in own)
        for part in batched(distinct, 500, strict=False):
            rows = ", ".join(f"({index}{', ?' * len(names)})" for index in range(len(part)))
            query = f"SELECT column1 FROM (VALUES {rows}) AS given WHERE NOT EXISTS ({lookup})"
            for (index,) in connection.execute(f"{query} LIMIT 1", list(chain(*part))):
                return keys.index(part[index]), f" for {', '.join(key.columns)}"
    return None, ""


def _bisect(connection: Connection, message: str, insert: str, rows: list[Any]) -> int | None:
    good, bad = 0, len(rows) + 1  # numbers of rows that can and cannot be inserted
    is_same = False  # another error must not lend its line to `message`
    defers_keys = not connection.in_transaction
    while bad - good > 1:
        with connection.transaction(force_rollback=True):
            if defers_keys:
                connection.execute("PRAGMA defer_foreign_keys = ON")
            connection.executemany(insert, rows[:good])
            while bad - good > 1 and connection._session.has_usable_transaction:  # see ON CONFLICT
                middle = (good + bad) // 2
                try:
                    connection.executemany(insert, rows[good:middle])
                    good = middle
                except (IntegrityError, NotSupportedError) as error:
                    bad = middle
                    is_same = str(error) == message
    return good if is_same else None
