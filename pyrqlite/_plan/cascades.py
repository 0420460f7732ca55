"""What a write may lead to: the writes of triggers and of foreign keys, and the deletions of REPLACE."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ForeignKey, Schema, Trigger, reachable


class Change(NamedTuple):
    """What a write, or the action of a foreign key, does to a table. Names are folded."""

    table: str
    event: str  # INSERT, UPDATE, DELETE
    columns: frozenset[str] = frozenset()  # that an UPDATE sets
    replaces: bool = False  # by OR REPLACE, which also holds in its triggers


def changes_of(write: tree.Write, replaces: bool = False) -> Iterator[Change]:
    """Yield what a write does itself. It `replaces` if the write that has fired its trigger does."""
    table, replaces = write.target.name.folded, replaces or write.resolution == "REPLACE"
    if isinstance(write, tree.Insert):
        yield Change(table, "INSERT", replaces=replaces)
    if isinstance(write, tree.Delete):
        yield Change(table, "DELETE")
    columns = frozenset(
        name.folded for each in write.walk(tree.Assignment) for name in each.columns
    )
    if columns:
        yield Change(table, "UPDATE", columns, replaces)


def consequences(schema: Schema, changes: Iterable[Change]) -> list[Change]:
    """Return these changes, and all that they may lead to."""
    return reachable(changes, partial(_caused_by, schema))


def _caused_by(schema: Schema, change: Change) -> Iterator[Change]:
    for trigger in fired_by(schema, change):
        for write in writes_of(trigger):
            yield from changes_of(write, change.replaces)
    if may_replace(schema, change):
        yield Change(change.table, "DELETE")
    references = schema.references.get(change.table, ()) if schema.enforces_foreign_keys else ()
    for child in {name for name, _ in references}:
        for key in schema.tables[child].foreign_keys:
            action = action_of(schema, key, change)
            if action == "CASCADE" and change.event == "DELETE":
                yield Change(child, "DELETE")
            elif action in ("CASCADE", "SET NULL", "SET DEFAULT"):
                yield Change(child, "UPDATE", frozenset(key.columns))


def fired_by(schema: Schema, change: Change) -> Iterator[Trigger]:
    """Yield the triggers that a change may fire."""
    for trigger in schema.triggers_on(change.table):
        known = trigger.definition if isinstance(trigger.definition, tree.CreateTrigger) else None
        watched = {name.folded for name in known.columns} if known else set()
        if trigger.fires_on(change.event) and (not watched or watched & change.columns):
            yield trigger


def writes_of(trigger: Trigger) -> list[tree.Write]:
    """Return the writes of a trigger in their order; none if the grammar does not know it."""
    body = trigger.definition.body if isinstance(trigger.definition, tree.CreateTrigger) else []
    return [each for each in body if isinstance(each, tree.Write)]


def may_replace(schema: Schema, change: Change) -> bool:
    """Return whether a change may delete the rows that are in its way."""
    table = schema.tables.get(change.table)
    if table is None or change.event == "DELETE":
        return False
    return change.replaces or (
        table.resolves_conflicts
        and any(
            isinstance(each, tree.PrimaryKey | tree.Unique) and each.resolution == "REPLACE"
            for each in table.definition.walk(tree.Constraint)
        )
    )


def action_of(schema: Schema, key: ForeignKey, change: Change) -> str:
    """Return the action of a foreign key that follows a change; empty if that leaves its parents alone."""
    parent = schema.tables.get(key.parent)
    if parent is None or key.parent != change.table:
        return ""
    if change.event == "DELETE":
        return key.on_delete
    referred = key.parent_columns or [fold(each.name) for each in parent.primary_key]
    return "" if change.columns.isdisjoint(referred) else key.on_update
