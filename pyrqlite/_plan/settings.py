"""Find what would act otherwise if the server had the settings of a connection."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from pyrqlite._plan.cascades import (
    Change,
    changes_of,
    consequences,
    fired_by,
    may_replace,
    own_changes,
    writes_of,
)
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.like import depends_on_case
from pyrqlite._sql.schema import Schema, Trigger, View, reachable
from pyrqlite._sql.statement import Statement, StatementKind


def with_created(schema: Schema, definitions: Iterable[Statement]) -> Schema:
    """Return the schema with the triggers and views that these statements create."""
    triggers, views = {**schema.triggers}, {**schema.views}
    for statement in definitions:
        match statement.tree:
            case tree.CreateTrigger(name=own, table=table):
                trigger = Trigger(own.name.text, table.name.text, statement.text)
                triggers[table.name.folded] = [*triggers.get(table.name.folded, ()), trigger]
            case tree.CreateView(name=own):
                views[own.name.folded] = View(own.name.text, statement.text)
    return replace(schema, triggers=triggers, views=views)


def recursive_trigger(statement: Statement, schema: Schema) -> str | None:
    """Return a trigger that a write may fire more often with `recursive_triggers`.

    That is one which fires itself, also through others, or one for the rows that REPLACE deletes.
    """
    for change in _all_changes(statement, schema):
        if may_replace(schema, change):
            for trigger in fired_by(schema, Change(change.table, "DELETE")):
                return trigger.name
        for trigger in fired_by(schema, change):
            if _fires_itself(schema, trigger):
                return trigger.name
    return None


def _fires_itself(schema: Schema, trigger: Trigger) -> bool:
    if isinstance(trigger.definition, tree.Unknown):
        return fold(trigger.table) in trigger.writes
    own = (change for write in writes_of(trigger) for change in changes_of(write))
    return any(trigger in fired_by(schema, each) for each in consequences(schema, own))


def definition_with_like(statement: Statement, schema: Schema) -> str | None:
    """Return a view, trigger or table with a LIKE that the statement may run, and for which case matters."""
    used = [*_run_by_writes(statement, schema)]

    def views_in(node: tree.Node) -> set[str]:
        return {name.folded for name in node.walk(tree.Name)} & schema.views.keys()

    named = views_in(statement.tree).union(*(views_in(node) for _, node in used))
    views = reachable(named, lambda name: views_in(schema.views[name].definition))
    used += [(schema.views[name].name, schema.views[name].definition) for name in views]
    return next((name for name, node in used if depends_on_case(node)), None)


def _run_by_writes(statement: Statement, schema: Schema) -> Iterator[tuple[str, tree.Node]]:
    for change in _all_changes(statement, schema):
        yield from ((each.name, each.definition) for each in fired_by(schema, change))
        table = schema.tables.get(change.table)
        if table is not None and change.event != "DELETE":
            yield table.name, table.definition


def _all_changes(statement: Statement, schema: Schema) -> list[Change]:
    changes = own_changes(statement, schema) if statement.kind is StatementKind.WRITE else []
    if isinstance(statement.tree, tree.Unknown):  # it may be a REPLACE
        changes = [each._replace(resolution="REPLACE") for each in changes]
    return consequences(schema, changes)
