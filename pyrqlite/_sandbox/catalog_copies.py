"""Copy the definitions of schema objects into databases that can describe them.

A query on sqlite_master needs only that table's rows. A PRAGMA such as `table_info` needs a database
in which its table has been created.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from pyrqlite._plan.binding.schema_copy import empty_copy
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, SchemaObject

if TYPE_CHECKING:
    from pyrqlite._sandbox.sandbox import Sandbox

_OBJECTS = "SELECT type, name, tbl_name, sql FROM main.sqlite_master"


def list_copy(objects: Iterable[SchemaObject], encoding: str) -> Sandbox:
    """Return a database whose sqlite_master lists these objects. They do not really exist."""
    from pyrqlite._sandbox.sandbox import Sandbox  # lazy, because it imports apsw

    copy = empty_copy(encoding)
    copy.connection.pragma("writable_schema", True)
    with copy.connection:
        insert = "INSERT INTO sqlite_master (type, name, tbl_name, sql) VALUES (?, ?, ?, ?)"
        copy.connection.executemany(insert, _rows_of(objects))
    return Sandbox(copy)


def table_copy(objects: Iterable[SchemaObject], encoding: str) -> Sandbox | None:
    """Return a database with only these objects, or None if the client cannot create them."""
    from pyrqlite._sandbox.sandbox import Sandbox

    copy = empty_copy(encoding)
    copy.connection.pragma("writable_schema", True)  # for sqlite_sequence and sqlite_stat1

    rows = _rows_of(objects)
    for *_, sql in rows:
        if sql is not None:
            copy.accepts(sql)  # may fail if an earlier statement created the table implicitly

    sandbox = Sandbox(copy)
    _, created = sandbox.run(_OBJECTS)
    return sandbox if set(created).issuperset(rows) else None


def _rows_of(objects: Iterable[SchemaObject]) -> list[tuple[str, str, str, str | None]]:
    return [(entry.kind, entry.name, entry.table, entry.sql) for entry in objects]


def objects_of(tables: Iterable[str], schema: Schema) -> Iterator[SchemaObject]:
    """Yield these tables with their indexes and triggers, but without the driver's triggers."""
    for table in tables:
        for entry in schema.objects.get(table, ()):
            if not (entry.kind == "trigger" and entry.name.startswith(INTERNAL_PREFIX)):
                yield entry


class FullList:
    """A transaction's `list_copy` of all tables, which is kept until the schema changes."""

    def __init__(self) -> None:
        self._latest: tuple[Schema, Sandbox] | None = None

    def of(self, schema: Schema, committed: Schema | None, encoding: str) -> Sandbox:
        """Return the copy for `schema`, which the transaction's DDL has made from `committed`."""
        if self._latest is None or self._latest[0] is not schema:
            objects = _oldest_first(schema, committed or Schema())
            self._latest = schema, list_copy(objects, encoding)
        return self._latest[1]


def _oldest_first(schema: Schema, committed: Schema) -> list[SchemaObject]:
    """Return all objects in the server's order, except for those that were renamed or recreated."""
    places = {entry.name: entry.place for entry in objects_of(committed.objects, committed)}
    objects = objects_of(schema.objects, schema)
    return sorted(objects, key=lambda entry: (places.get(entry.name, math.inf), entry.place))
