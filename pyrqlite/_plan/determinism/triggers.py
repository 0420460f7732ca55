"""The triggers that a write fires: directly, through other triggers, and through foreign keys."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from pyrqlite._plan.cascades import writes_of
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, Trigger, reachable


class _Event(NamedTuple):
    table: str  # folded
    verb: str  # INSERT, UPDATE, DELETE


def fired_triggers(write: tree.Write, schema: Schema) -> list[Trigger]:
    """Return the triggers that a write may fire."""
    if not schema.triggers:
        return []
    events = reachable(_events(write), lambda event: _consequences(event, schema))
    return [trigger for event in events for trigger in _triggers(event, schema)]


def _events(write: tree.Write) -> Iterator[_Event]:
    table = write.target.name.folded
    if isinstance(write, tree.Insert):
        yield _Event(table, "INSERT")
    if isinstance(write, tree.Update) or (isinstance(write, tree.Insert) and write.has_update):
        yield _Event(table, "UPDATE")
    if isinstance(write, tree.Delete) or write.resolution == "REPLACE":
        yield _Event(table, "DELETE")


def _triggers(event: _Event, schema: Schema) -> Iterator[Trigger]:
    for trigger in schema.triggers_on(event.table):
        if isinstance(trigger.definition, tree.Unknown) or trigger.definition.event == event.verb:
            yield trigger


def _consequences(event: _Event, schema: Schema) -> Iterator[_Event]:
    for trigger in _triggers(event, schema):
        for write in writes_of(trigger):
            yield from _events(write)
    if event.verb == "INSERT" or not schema.enforces_foreign_keys:
        return
    for child, key in schema.references.get(event.table, ()):
        match key.on_delete if event.verb == "DELETE" else key.on_update:
            case "CASCADE":
                yield _Event(child, event.verb)
            case "SET NULL" | "SET DEFAULT":
                yield _Event(child, "UPDATE")
