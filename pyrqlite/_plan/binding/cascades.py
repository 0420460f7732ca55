"""Find a write's indirect changes: trigger writes, foreign key actions and REPLACE deletions.

A statement targets one table but may change many, each with its own constraints and triggers.

This module walks the schema's syntax trees. Unlike `used_tables`, it does not require SQLite to
compile the statement, and it tracks each change's conflict resolution. It does not evaluate
conditions, so it may report changes that never happen.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import assigned_names, names_in
from pyrqlite._plan.binding.statement_shape import dropped_table, resolution
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, ForeignKey, Schema, Table, Trigger, reachable
from pyrqlite._sql.statement import Statement


class TableChange(NamedTuple):
    """A change to one table by a write or a foreign key action. Names are folded."""

    table: str
    event: str  # INSERT, UPDATE, DELETE
    # Such as REPLACE. It overrides the resolutions declared in constraints and triggers.
    resolution: str = ""
    columns: frozenset[str] | None = None  # the columns an UPDATE sets; None means any
    fires_triggers: bool = True  # REPLACE deletions fire triggers only with recursive_triggers

    def may_set(self, columns: Iterable[str]) -> bool:
        """Return whether this change may assign any of `columns`."""
        if self.event == "DELETE":
            return False
        return self.columns is None or not self.columns.isdisjoint(columns)


def changes_of(write: tree.Write, outer_resolution: str = "") -> Iterator[TableChange]:
    """Yield a write's direct changes.

    For a write inside a trigger, `outer_resolution` is the firing statement's conflict resolution.
    """
    table = write.target.name.folded
    chosen = outer_resolution or write.resolution
    columns = frozenset(assigned_names(write))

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

    If the statement was not parsed as a write, assume that it inserts, updates and deletes in every
    table and view it mentions.
    """
    if isinstance(statement.tree, tree.Write):
        return list(changes_of(statement.tree))
    if dropped := dropped_table(statement):
        # With foreign keys, SQLite deletes the rows first, which can fire the children's triggers.
        return [TableChange(dropped, "DELETE", fires_triggers=False)]

    changes = []
    for table in names_in(statement.tree) & {*schema.tables, *schema.views}:
        for event in ("INSERT", "UPDATE", "DELETE"):
            changes.append(TableChange(table, event, resolution(statement)))
    return changes


def consequences(schema: Schema, changes: Iterable[TableChange]) -> list[TableChange]:
    """Return `changes` plus all the changes they may cause, transitively."""
    return reachable(changes, partial(_caused_by, schema))


def side_effects(schema: Schema, change: TableChange) -> list[TableChange]:
    """Return the indirect changes that `change` may cause through triggers and foreign keys.

    The result also covers REPLACE deletions. It includes `change` itself only if there is a cycle,
    such as a trigger that repeats the change.
    """
    return consequences(schema, _caused_by(schema, change))


def _caused_by(schema: Schema, change: TableChange) -> Iterator[TableChange]:
    for trigger in fired_by(schema, change):
        for write in writes_of(trigger):
            yield from changes_of(write, change.resolution)

    if schema.has_recursion:
        if may_replace_rows(schema, change):
            yield TableChange(change.table, "DELETE", "REPLACE")
    elif may_replace(schema, change):
        yield TableChange(change.table, "DELETE", fires_triggers=False)

    for child, key, action in actions_after(schema, change):
        if action == "CASCADE" and change.event == "DELETE":
            yield TableChange(child, "DELETE")
        elif action in ("CASCADE", "SET NULL", "SET DEFAULT"):
            yield TableChange(child, "UPDATE", "ABORT", frozenset(key.columns))


def actions_after(schema: Schema, change: TableChange) -> Iterator[tuple[str, ForeignKey, str]]:
    """Yield (child table, foreign key, action) for each foreign key that a change may invoke.

    A change invokes an enforced foreign key if it may delete a parent row or modify the parent key.
    """
    if not schema.enforces_foreign_keys:
        return

    references = schema.references.get(change.table, ())
    for child in {name for name, _ in references}:
        for key in schema.tables[child].foreign_keys:
            if may_remove_parent(schema, key, change):
                yield child, key, key.on_delete if change.event == "DELETE" else key.on_update


def fired_by(schema: Schema, *changes: TableChange) -> Iterator[Trigger]:
    """Yield the triggers that each change may fire."""
    for change in changes:
        if not change.fires_triggers:
            continue

        for trigger in schema.triggers_on(change.table):
            node = trigger.definition
            columns = node.columns if isinstance(node, tree.CreateTrigger) else ()
            watched = {name.folded for name in columns}
            if trigger.fires_on(change.event) and (not watched or change.may_set(watched)):
                yield trigger


def writes_of(trigger: Trigger) -> list[tree.Write]:
    """Return a trigger's writes in order, or [] if the trigger could not be parsed."""
    if not isinstance(trigger.definition, tree.CreateTrigger):
        return []
    return [step for step in trigger.definition.body if isinstance(step, tree.Write)]


def may_replace(schema: Schema, change: TableChange) -> bool:
    """Return whether a change may delete conflicting rows through REPLACE."""
    table = schema.tables.get(change.table)
    if table is None or change.event == "DELETE":
        return False
    if change.resolution == "REPLACE":
        return True

    if not table.resolves_conflicts:
        return False
    if isinstance(table.definition, tree.Unknown):
        return True
    return any(
        isinstance(constraint, tree.PrimaryKey | tree.Unique) and constraint.resolution == "REPLACE"
        for constraint in table.definition.walk(tree.Constraint)
    )


def may_replace_rows(schema: Schema, change: TableChange) -> bool:
    """Like `may_replace`, but rule out other resolutions, and updates that change no key."""
    if change.resolution not in ("", "REPLACE") or not may_replace(schema, change):
        return False

    table = schema.tables[change.table]
    return change.event == "INSERT" or may_remove(table, sorted(table.unique_columns), change)


def may_remove_parent(schema: Schema, key: ForeignKey, change: TableChange) -> bool:
    """Return whether a change may delete a foreign key's parent row or modify its key."""
    parent = schema.tables.get(key.parent)
    if parent is None or key.parent != change.table:
        return False

    columns = key.parent_columns or [fold(column.name) for column in parent.primary_key]
    return may_remove(parent, columns, change)


def may_remove(table: Table, columns: Sequence[str], change: TableChange) -> bool:
    """Return whether a change may delete a row from `table` or modify any of `columns`."""
    if change.event != "UPDATE":
        return change.event == "DELETE"

    generated = {fold(column.name) for column in table.columns if column.generated}
    return not generated.isdisjoint(columns) or change.may_set([*columns, *ROWID_NAMES])
