"""Build the DDL that replaces outdated triggers and views with their pinned form.

A trigger is *outdated* if it came from an import or another program, or if its pinned text no longer
matches the tables that it uses.
"""

from collections.abc import Iterable
from typing import NamedTuple

from pyrqlite._plan.binding.system_table_names import RAISE_FORMAT
from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._plan.determinism.pinning.trigger_text import pin
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema, Trigger, View


class Renewal(NamedTuple):
    """DDL that renews triggers."""

    sql: str
    names: frozenset[str]  # the tables and views whose definitions the request must assert


def stored_code(names: Iterable[str], schema: Schema) -> list[Trigger | View]:
    """Return the triggers and views with these folded names."""
    kinds = (schema.triggers_by_name, schema.views)
    return [kind[name] for name in sorted(names) for kind in kinds if name in kind]


def owner_of(code: Trigger | View) -> str:
    """Return the folded name of a view, or of a trigger's table or view."""
    return fold(code.name if isinstance(code, View) else code.table)


def is_outdated(code: Trigger | View, schema: Schema) -> bool:
    """Return whether the server stores another text than a trigger or view should have."""
    return code.pinned_sql != pin(code, schema).sql


def renewal_for(names: Iterable[str], schema: Schema) -> Renewal | None:
    """Return the DDL that must precede the named triggers and views, or None if they are current.

    It renews all outdated triggers, because each schema change makes replicas download the database.
    """
    outdated = [code for code in stored_code(names, schema) if is_outdated(code, schema)]
    if not outdated:
        return None

    views = {owner_of(code) for code in outdated if isinstance(code, View)}
    triggers = schema.triggers_by_name.values()
    tables = views | {owner_of(trigger) for trigger in triggers if is_outdated(trigger, schema)}
    statements = []
    used = set(tables)
    for table in sorted(tables):
        statements += recreate(table, schema, with_view=table in views)
        for trigger in schema.triggers_on(table):
            used |= relations_in(trigger.definition)

    if not statements:
        return None
    return Renewal("; ".join(statements), frozenset(used))


def recreate(table: str, schema: Schema, *, with_view: bool) -> list[str]:
    """Return the statements that store a table's triggers in their pinned form, if they can.

    SQLite fires the newest trigger first, so all of them are created again, including the driver's.
    `with_view` also recreates the view of that name.
    """
    renewed: list[Trigger | View] = [*schema.triggers_on(table)]
    if not all(trigger.is_intact for trigger in renewed):
        return []

    entries = (entry for entry in schema.objects[table] if entry.kind == "trigger")
    texts = {entry.name: entry.stored_sql for entry in entries}
    for trigger in renewed:
        texts[trigger.name] = pin(trigger, schema).sql or trigger.sql

    statements = [f"DROP TRIGGER IF EXISTS {quote_name(name)}" for name in texts]
    if with_view:
        view = schema.views[table]
        renewed.append(view)
        statements.append(f"DROP VIEW {quote_name(view.name)}")
        statements.append(f"{pin(view, schema).sql or view.sql}\n")  # it may end with a comment
    statements += texts.values()

    if any(pin(code, schema).has_stored_times for code in renewed):
        statements.append(RAISE_FORMAT)  # a driver of format 1 would not keep those insertions
    return statements


def dependent_triggers(old: Schema, new: Schema) -> list[str]:
    """Return the folded names of the pinned triggers that may use a table which has changed.

    All pinned views are included, because a new index may need a call in its original form.
    """
    changed = []
    for name, table in old.tables.items():
        if name not in new.tables or new.tables[name].sql != table.sql:
            changed.append(name)

    return [
        fold(code.name)
        for code in new.pinned_triggers
        if isinstance(code, View) or any(map(code.may_mention, changed))
    ]
