"""Build the DDL that replaces outdated triggers with their pinned form.

A trigger is *outdated* if it came from an import or another program, or if its pinned text no longer
matches the tables that it uses.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._plan.determinism.pinning.trigger_text import pin
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema, Trigger


class Renewal(NamedTuple):
    """DDL that renews triggers."""

    sql: str
    names: frozenset[str]  # the tables and views whose definitions the request must assert


def is_outdated(trigger: Trigger, schema: Schema) -> bool:
    """Return whether the server stores another text than a trigger should have."""
    return trigger.pinned_sql != pin(trigger, schema).sql


def renewal_for(names: Iterable[str], schema: Schema) -> Renewal | None:
    """Return the DDL that must run before the named triggers fire, or None if they are current.

    It renews all outdated triggers, because each schema change makes replicas download the database.
    """
    triggers = schema.triggers_by_name
    if not any(is_outdated(triggers[name], schema) for name in names if name in triggers):
        return None

    tables = {fold(trigger.table) for trigger in triggers.values() if is_outdated(trigger, schema)}
    statements = []
    used = set(tables)
    for table in sorted(tables):
        statements += recreate_triggers(table, schema)
        for trigger in schema.triggers[table]:
            used |= relations_in(trigger.definition)

    if not statements:
        return None
    return Renewal("; ".join(statements), frozenset(used))


def recreate_triggers(table: str, schema: Schema) -> list[str]:
    """Return the statements that store a table's triggers in their pinned form, if they can.

    SQLite fires the newest trigger first, so all of them are created again, including the driver's.
    """
    if not all(trigger.is_intact for trigger in schema.triggers[table]):
        return []

    entries = (entry for entry in schema.objects[table] if entry.kind == "trigger")
    texts = {entry.name: entry.stored_sql for entry in entries}
    for trigger in schema.triggers[table]:
        texts[trigger.name] = pin(trigger, schema).sql or trigger.sql

    drops = [f"DROP TRIGGER IF EXISTS {quote_name(name)}" for name in texts]
    return [*drops, *texts.values()]


def dependent_triggers(old: Schema, new: Schema) -> list[str]:
    """Return the folded names of the pinned triggers that may use a table which has changed."""
    changed = []
    for name, table in old.tables.items():
        if name not in new.tables or new.tables[name].sql != table.sql:
            changed.append(name)

    return [
        fold(trigger.name)
        for trigger in new.pinned_triggers
        if any(map(trigger.may_mention, changed))
    ]
