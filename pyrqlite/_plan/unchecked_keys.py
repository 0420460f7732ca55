"""Find the writes in which SQLite before 3.55 leaves a foreign key unchecked, so that the driver can check it.

SQLite skips the check of a key inside of its SET NULL action. It takes a write for that action if the action is the
last program that it has compiled. That is so if the write itself, or an earlier one of the same trigger, may remove
a parent. The usual case is REPLACE in a table that refers to itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from functools import partial
from typing import NamedTuple

from pyrqlite._protocol.without_foreign_keys import check_keys_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_text
from pyrqlite._sql.schema import ForeignKey, Schema, Table, reachable
from pyrqlite._sql.statement import Statement


class _Change(NamedTuple):
    """What a write, or the action of a foreign key, does to a table. Names are folded."""

    table: str
    event: str  # INSERT, UPDATE, DELETE
    columns: frozenset[str] = frozenset()  # that an UPDATE sets
    replaces: bool = False


def unchecked_tables(statement: Statement, schema: Schema | None) -> frozenset[str]:
    """Return the tables, folded, in which a write may store an orphan without an error."""
    write = statement.tree
    if schema is None or not schema.enforces_foreign_keys or not isinstance(write, tree.Write):
        return frozenset()
    if not schema.keep(_sets_null, schema):
        return frozenset()
    bodies = [([write], False)] + [
        (body, change.replaces)
        for change in _consequences(schema, _changes_of(write, False))
        for body in _bodies_fired_by(schema, change)
    ]
    return frozenset(name for body in bodies for name in _unchecked_in(schema, *body))


def key_checks(tables: Set[str], statements: Iterable[Statement] = ()) -> list[str]:
    """Return what ends a request with unchecked tables. Its other `statements` may drop or rename them."""
    if not tables:
        return []
    names = set(tables)
    for statement in statements:
        match statement.tree:
            case tree.AlterTable(old, "RENAME TO", new=tree.Name() as new):
                if old.name.folded in names:
                    names.add(new.folded)
    return [check_keys_of(map(quote_text, sorted(names)))]


def _sets_null(schema: Schema) -> bool:
    keys = (key for group in schema.references.values() for _, key in group)
    return any("SET NULL" in (key.on_delete, key.on_update) for key in keys)


def _unchecked_in(schema: Schema, body: Iterable[tree.Write], replaces: bool) -> Iterator[str]:
    so_far: list[_Change] = []
    for write in body:
        own = list(_changes_of(write, replaces))
        so_far += _consequences(schema, own)
        for change in own:
            table = schema.tables.get(change.table)
            for key in table.foreign_keys if table else ():
                stores = change.event == "INSERT" or not change.columns.isdisjoint(key.columns)
                if stores and any(_action(schema, key, each) == "SET NULL" for each in so_far):
                    yield change.table


def _changes_of(write: tree.Write, replaces: bool) -> Iterator[_Change]:
    table, replaces = write.target.name.folded, replaces or write.resolution == "REPLACE"
    if isinstance(write, tree.Insert):
        yield _Change(table, "INSERT", replaces=replaces)
    if isinstance(write, tree.Delete):
        yield _Change(table, "DELETE")
    columns = frozenset(
        name.folded for each in write.walk(tree.Assignment) for name in each.columns
    )
    if columns:
        yield _Change(table, "UPDATE", columns, replaces)


def _consequences(schema: Schema, changes: Iterable[_Change]) -> list[_Change]:
    return reachable(changes, partial(_caused_by, schema))


def _caused_by(schema: Schema, change: _Change) -> Iterator[_Change]:
    for body in _bodies_fired_by(schema, change):
        for write in body:
            yield from _changes_of(write, change.replaces)
    table = schema.tables.get(change.table)
    if table is not None and (change.replaces or _declares_replace(table)):
        yield _Change(change.table, "DELETE")
    for child in {name for name, _ in schema.references.get(change.table, ())}:
        for key in schema.tables[child].foreign_keys:
            action = _action(schema, key, change)
            if action == "CASCADE" and change.event == "DELETE":
                yield _Change(child, "DELETE")
            elif action in ("CASCADE", "SET NULL", "SET DEFAULT"):
                yield _Change(child, "UPDATE", frozenset(key.columns))


def _bodies_fired_by(schema: Schema, change: _Change) -> Iterator[list[tree.Write]]:
    for trigger in schema.triggers_on(change.table):
        if trigger.fires_on(change.event) and isinstance(trigger.definition, tree.CreateTrigger):
            yield [each for each in trigger.definition.body if isinstance(each, tree.Write)]


def _declares_replace(table: Table) -> bool:
    return table.resolves_conflicts and any(
        isinstance(each, tree.PrimaryKey | tree.Unique) and each.resolution == "REPLACE"
        for each in table.definition.walk(tree.Constraint)
    )


def _action(schema: Schema, key: ForeignKey, change: _Change) -> str:
    """Return the action of a foreign key that follows a change; empty if that leaves its parents alone."""
    parent = schema.tables.get(key.parent)
    if parent is None or key.parent != change.table:
        return ""
    if change.event == "DELETE":
        return key.on_delete
    referred = key.parent_columns or [fold(each.name) for each in parent.primary_key]
    return "" if change.columns.isdisjoint(referred) else key.on_update
