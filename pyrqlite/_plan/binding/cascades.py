"""Find all that a write may lead to: the writes of triggers and foreign keys, and the deletions of REPLACE.

A statement names one table, but may change many. An analysis that looked at its text alone would miss their
constraints and triggers.

This module follows the syntax trees in the schema. Unlike `used_tables`, it needs no statement that SQLite can
compile, and it knows the conflict resolution of each change. It does not evaluate conditions, so it may report
changes that never happen.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from pyrqlite._plan.binding.statement_shape import resolution
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, ForeignKey, Schema, Table, Trigger, reachable
from pyrqlite._sql.statement import Statement


class TableChange(NamedTuple):
    """What a write, or the action of a foreign key, does to a table. Names are folded."""

    table: str
    event: str  # INSERT, UPDATE, DELETE
    resolution: str = (
        ""  # such as REPLACE; overrides those of constraints and of its triggers' writes
    )
    columns: frozenset[str] | None = None  # that an UPDATE sets; None for any
    fires_triggers: bool = True  # the deletions of REPLACE do so only with recursive triggers

    def may_set(self, columns: Iterable[str]) -> bool:
        """Return whether it may give a value to one of these columns."""
        return self.event != "DELETE" and (
            self.columns is None or not self.columns.isdisjoint(columns)
        )


def changes_of(write: tree.Write, outer_resolution: str = "") -> Iterator[TableChange]:
    """Yield what a write does itself. In a trigger, `outer_resolution` is that of the change which has fired it."""
    table, chosen = write.target.name.folded, outer_resolution or write.resolution
    columns = frozenset(
        name.folded for each in write.walk(tree.Assignment) for name in each.columns
    )
    match write:
        case tree.Insert():
            yield TableChange(table, "INSERT", chosen)
            if write.has_update:
                yield TableChange(table, "UPDATE", "ABORT", columns)
        case tree.Update():
            yield TableChange(table, "UPDATE", chosen, columns)
        case _:
            yield TableChange(table, "DELETE")


def own_changes(statement: Statement, schema: Schema) -> list[TableChange]:
    """Return the changes that a statement makes directly.

    If it is not a write that the grammar knows, assume every kind of change to every table and view that it
    names.
    """
    if isinstance(statement.tree, tree.Write):
        return [*changes_of(statement.tree)]
    named = {name.folded for name in statement.tree.walk(tree.Name)}
    return [
        TableChange(table, event, resolution(statement))
        for table in named & {*schema.tables, *schema.views}
        for event in ("INSERT", "UPDATE", "DELETE")
    ]


def consequences(schema: Schema, changes: Iterable[TableChange]) -> list[TableChange]:
    """Return these changes, and all that they may lead to."""
    return reachable(changes, partial(_caused_by, schema))


def side_effects(schema: Schema, change: TableChange) -> list[TableChange]:
    """Return all that a change may lead to. That includes the change itself only if something causes it again."""
    return consequences(schema, _caused_by(schema, change))


def _caused_by(schema: Schema, change: TableChange) -> Iterator[TableChange]:
    for trigger in fired_by(schema, change):
        for write in writes_of(trigger):
            yield from changes_of(write, change.resolution)
    if may_replace(schema, change):
        passed_on = "REPLACE" if schema.has_recursion else ""
        yield TableChange(change.table, "DELETE", passed_on, None, schema.has_recursion)
    for child, key, action in actions_after(schema, change):
        if action == "CASCADE" and change.event == "DELETE":
            yield TableChange(child, "DELETE")
        elif action in ("CASCADE", "SET NULL", "SET DEFAULT"):
            yield TableChange(child, "UPDATE", "ABORT", frozenset(key.columns))


def actions_after(schema: Schema, change: TableChange) -> Iterator[tuple[str, ForeignKey, str]]:
    """Yield the enforced foreign keys whose parents a change may remove, each with its table and its action."""
    references = schema.references.get(change.table, ()) if schema.enforces_foreign_keys else ()
    for child in {name for name, _ in references}:
        for key in schema.tables[child].foreign_keys:
            if action := action_of(schema, key, change):
                yield child, key, action


def fired_by(schema: Schema, change: TableChange) -> Iterator[Trigger]:
    """Yield the triggers that a change may fire."""
    for trigger in schema.triggers_on(change.table) if change.fires_triggers else ():
        known = trigger.definition if isinstance(trigger.definition, tree.CreateTrigger) else None
        watched = {name.folded for name in known.columns} if known else set()
        if trigger.fires_on(change.event) and (not watched or change.may_set(watched)):
            yield trigger


def writes_of(trigger: Trigger) -> list[tree.Write]:
    """Return the writes of a trigger in their order; none if the grammar does not know it."""
    body = trigger.definition.body if isinstance(trigger.definition, tree.CreateTrigger) else []
    return [each for each in body if isinstance(each, tree.Write)]


def may_replace(schema: Schema, change: TableChange) -> bool:
    """Return whether a change may delete the rows that it conflicts with, by REPLACE."""
    table = schema.tables.get(change.table)
    if table is None or change.event == "DELETE":
        return False
    if isinstance(table.definition, tree.Unknown) and table.resolves_conflicts:
        return True
    return change.resolution == "REPLACE" or (
        table.resolves_conflicts
        and any(
            isinstance(each, tree.PrimaryKey | tree.Unique) and each.resolution == "REPLACE"
            for each in table.definition.walk(tree.Constraint)
        )
    )


def action_of(schema: Schema, key: ForeignKey, change: TableChange) -> str:
    """Return the ON DELETE or ON UPDATE action that a change sets off in a foreign key; empty if there is none."""
    if not may_remove_parent(schema, key, change):
        return ""
    return key.on_delete if change.event == "DELETE" else key.on_update


def may_remove_parent(schema: Schema, key: ForeignKey, change: TableChange) -> bool:
    """Return whether a change may delete a row that a foreign key refers to, or give it another key."""
    parent = schema.tables.get(key.parent)
    if parent is None or key.parent != change.table:
        return False
    return may_remove(
        parent, key.parent_columns or [fold(c.name) for c in parent.primary_key], change
    )


def may_remove(table: Table, columns: Sequence[str], change: TableChange) -> bool:
    """Return whether a change to this table may delete a row, or change its values in these columns."""
    if change.event != "UPDATE":
        return change.event == "DELETE"
    is_generated = any(each.generated and fold(each.name) in columns for each in table.columns)
    return is_generated or change.may_set([*columns, *ROWID_NAMES])
