"""Decide whether copies of DELETE triggers can stand in for the triggers of replaced rows.

`guards/replaced_rows.py` runs the copies just before and just after a write. So it changes the
order of a row's steps:

| SQLite with `recursive_triggers` | the driver |
|---|---|
| BEFORE triggers of the write | **BEFORE DELETE triggers** of all replaced rows |
| for each replaced row: **BEFORE DELETE triggers**, | BEFORE triggers of the write |
| its removal and ON DELETE actions, | the removals and ON DELETE actions |
| and **AFTER DELETE triggers** | the new row and its ON UPDATE actions |
| the new row and its ON UPDATE actions | **AFTER DELETE triggers** of all replaced rows |
| AFTER triggers of the write | AFTER triggers of the write |

Two steps may change places if neither writes a table that the other uses. Otherwise, the write is
refused, but only if it really replaces rows.
"""

from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import NamedTuple

from pyrqlite._plan.binding.cascades import (
    TableChange,
    actions_after,
    changes_of,
    consequences,
    fired_by,
    may_replace_rows,
    side_effects,
    writes_of,
)
from pyrqlite._plan.binding.used_tables import relations_in, views_in
from pyrqlite._plan.determinism.evaluated_parts import relations_read
from pyrqlite._plan.determinism.trigger_counters import may_read_earlier_rowid
from pyrqlite._plan.effects.trigger_recursion import possible_changes
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Index, Schema, Table, Trigger
from pyrqlite._sql.statement import Statement


class Limit(NamedTuple):
    """The most rows that one new row may replace, and the reason for the error message."""

    rows: int
    reason: str


class _Step(NamedTuple):
    """The effects of some triggers or foreign key actions. Table names are folded."""

    triggers: Sequence[Trigger]  # including those that are fired indirectly
    changes: Sequence[TableChange]
    named: set[str]  # the tables that it writes or queries
    used: set[str]  # also the `content` that its full-text tables read

    @property
    def written(self) -> set[str]:
        return {change.table for change in self.changes}

    def shared_with(self, other: _Step) -> set[str]:
        """Return the tables that one step writes and the other uses."""
        return (self.written & other.used) | (other.written & self.used)


def replacing_changes(statement: Statement, schema: Schema) -> list[TableChange]:
    """Return the changes by which a write may replace rows that have DELETE triggers."""
    return [
        change
        for change in possible_changes(statement, schema)
        if may_replace_rows(schema, change) and delete_triggers(change.table, schema)
    ]


def delete_triggers(table: str, schema: Schema) -> list[Trigger]:
    """Return a table's DELETE triggers, from the oldest to the newest."""
    return list(fired_by(schema, TableChange(fold(table), "DELETE")))


def why_rows_are_unknown(
    table: Table, changes: Sequence[TableChange], schema: Schema
) -> str | None:
    """Return why a BEFORE trigger cannot find the rows that `changes` replace, or None."""
    if isinstance(table.definition, tree.Unknown):
        return "its definition cannot be parsed"
    if not (table.rowid_name or table.without_rowid):
        return "its columns hide the rowid"

    for index in table.unique_indexes:
        if index.partial or None in index.columns:
            return f"its unique index {index.name} is partial or has an expression"
        if _is_computed_late(index, table):
            return f"its unique index {index.name} is generated from the rowid or from a DEFAULT"

    for trigger in _before_triggers(changes, schema):
        if fold(table.name) in _step_of(trigger, schema).written:
            return f"its BEFORE trigger {trigger.name} also changes it"
    return None


def _is_computed_late(index: Index, table: Table) -> bool:
    """Return whether an index has a generated column with an input that BEFORE triggers lack."""
    indexed = [table.column(name) for name in index.columns if name is not None]
    if not any(column.generated for column in indexed if column is not None):
        return False

    for column in filter(None, map(table.column, table.depends_on(index))):
        if column is table.rowid_column or (column.not_null and column.default_sql):
            return True
    return False


def row_limit(
    statement: Statement, table: Table, changes: Sequence[TableChange], schema: Schema
) -> Limit | None:
    """Return how many rows the copies can handle at once, or None for any number.

    `changes` are the write's `replacing_changes` for one table and event.
    """
    name = fold(table.name)
    event = changes[0].event
    removal = TableChange(name, "DELETE", fires_triggers=False)
    on_delete = _step([], side_effects(schema, removal), schema)
    updates = [change._replace(resolution="ABORT", fires_triggers=False) for change in changes]
    actions = [action for update in updates for action in side_effects(schema, update)]
    on_update = _step([], actions, schema)

    # An action could add a conflict, or change or remove the row that is being updated.
    keys = {*table.unique_columns, *ROWID_NAMES}
    for change in [*on_delete.changes, *on_update.changes]:
        may_conflict = change.event == "INSERT" or change.may_set(keys)
        if change.table == name and (may_conflict or event == "UPDATE"):
            return Limit(0, "a foreign key action also changes that table")

    triggers = delete_triggers(name, schema)
    for trigger in triggers:
        step = _step_of(trigger, schema)
        if not all(trigger.is_intact for trigger in step.triggers):
            problem = "cannot be parsed, or fires a trigger that cannot"
        elif any(
            may_read_earlier_rowid(trigger, schema, is_ignoring=False) for trigger in step.triggers
        ):
            problem = "may read the last_insert_rowid() of an earlier statement"
        elif trigger.fires_after:
            problem = _why_not_later(step, statement, name, on_update, schema)
        else:
            problem = _why_not_earlier(trigger, step, statement, changes, schema)
        if problem:
            return Limit(0, f"trigger {trigger.name} {problem}")

    # With several rows, the driver finishes each step for all of them before it begins the next.
    before = _step([trigger for trigger in triggers if not trigger.fires_after], [], schema)
    after = _step([trigger for trigger in triggers if trigger.fires_after], [], schema)
    shared = {name} & (before.named | on_delete.written)
    for first, second in combinations((before, on_delete, after), 2):
        shared |= first.shared_with(second)
    if shared:
        names = ", ".join(trigger.name for trigger in triggers)
        return Limit(
            1, f"one row replaces several, whose triggers ({names}) share table {min(shared)}"
        )
    return None


def _why_not_later(
    step: _Step, statement: Statement, table: str, on_update: _Step, schema: Schema
) -> str:
    """Return why an AFTER DELETE trigger cannot run after the new row is stored, or ""."""
    if table in step.used:
        return "uses that table, or a foreign key of it"
    if shared := step.shared_with(on_update):
        return f"shares table {min(shared)} with an ON UPDATE action"

    for returning in statement.tree.walk(tree.Returning):
        if shared := step.written.intersection(relations_read(returning, schema)):
            return f"writes table {min(shared)}, which RETURNING reads"
    return ""


def _why_not_earlier(
    trigger: Trigger,
    step: _Step,
    statement: Statement,
    changes: Sequence[TableChange],
    schema: Schema,
) -> str:
    """Return why a BEFORE DELETE trigger cannot run before all other steps, or ""."""
    table = schema.tables[changes[0].table]
    if fold(table.name) in step.written:
        return "also changes that table"
    if trigger.ignores:
        return "may keep the row with RAISE(IGNORE)"
    actions = (action for fired in step.triggers for action in fired.definition.walk(tree.Raise))
    if any(action.resolution == "ROLLBACK" for action in actions):
        return "may run RAISE(ROLLBACK) before the new row is checked"
    if not _always_replaces(statement, table, changes[0].event, schema):
        return "runs BEFORE DELETE, and an upsert, IGNORE or a trigger's write may keep the row"

    for other in _before_triggers(changes, schema):
        if other.ignores:
            return f"runs BEFORE DELETE, and trigger {other.name} may keep the row"
        if shared := step.shared_with(_step_of(other, schema)):
            return f"shares table {min(shared)} with trigger {other.name}"
    return ""


def _always_replaces(statement: Statement, table: Table, event: str, schema: Schema) -> bool:
    """Return whether each conflict of `event` in a table either replaces a row or is an error."""
    root = statement.tree
    if not isinstance(root, tree.Write) or root.has(tree.Upsert):
        return False
    if not root.resolution and not table.resolutions.isdisjoint(("IGNORE", "FAIL")):
        return False

    # Triggers may write to the table with other resolutions.
    [own] = changes_of(root)
    place = (fold(table.name), event)
    return all((change.table, change.event) != place for change in side_effects(schema, own))


def _before_triggers(changes: Iterable[TableChange], schema: Schema) -> list[Trigger]:
    return [trigger for trigger in fired_by(schema, *changes) if not trigger.fires_after]


def _step_of(trigger: Trigger, schema: Schema) -> _Step:
    return _step([trigger], [], schema)


def _step(triggers: Sequence[Trigger], changes: Sequence[TableChange], schema: Schema) -> _Step:
    """Return the effects of some changes, and of triggers that a REPLACE fires."""
    direct = list(changes)
    for trigger in triggers:
        for write in writes_of(trigger):
            direct += changes_of(write, "REPLACE")
    all_changes = consequences(schema, direct)
    all_triggers = [*triggers, *fired_by(schema, *all_changes)]

    code = [
        part
        for trigger in all_triggers
        for part in trigger.definition.children()
        if isinstance(part, tree.Expression | tree.Query | tree.Write)
    ]
    views = [view.definition for view in views_in(code, schema)]
    named = {name for node in [*code, *views] for name in relations_in(node)}
    for change in all_changes:
        named.add(change.table)
        # RESTRICT looks for children at once. Other violations count only when the statement ends.
        for child, _, action in actions_after(schema, change):
            if action == "RESTRICT":
                named.add(child)

    used = named.union(*(relations_read(part, schema) for part in code))
    return _Step(all_triggers, all_changes, named, used)
