"""Find the views and triggers that an ordinary RENAME TO would edit or reject.

SQLite checks every view and trigger, including those that have nothing to do with the table.
"""

from pyrqlite._plan.binding.used_tables import relations_in, used_tables, views_in
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, SchemaObject, Trigger, View
from pyrqlite._sql.statement import parse_once


def application_objects(schema: Schema) -> list[SchemaObject]:
    """Return the schema's objects without the driver's triggers, in the order of their creation."""
    entries = [entry for group in schema.user_objects.values() for entry in group]
    entries.sort(key=lambda entry: entry.place)
    return [entry for entry in entries if not entry.name.startswith(INTERNAL_PREFIX)]


def affected_by_rename(table: str, schema: Schema) -> set[SchemaObject]:
    """Return the views and triggers that use `table`, or may be broken. `table` must be folded.

    The result has all triggers of a table or none, because their order decides which fires first.
    """
    broken = {name for name, view in schema.views.items() if _is_broken(view, schema)}

    def is_affected(code: View | Trigger) -> bool:
        views = views_in([code.definition], schema)
        if any(fold(view.name) in broken for view in views):
            return True
        return any(table in relations_in(source.definition) for source in (code, *views))

    views = broken | {name for name, view in schema.views.items() if is_affected(view)}
    owners = set(views)
    for name, triggers in schema.triggers.items():
        if any(is_affected(trigger) or _may_be_broken(trigger, schema) for trigger in triggers):
            owners.add(name)

    names_by_kind = {"view": views, "trigger": owners}
    return {
        entry
        for entry in application_objects(schema)
        if fold(entry.table) in names_by_kind.get(entry.kind, ())
    }


def _is_broken(view: View, schema: Schema) -> bool:
    return not _compiles(f"SELECT * FROM {quote_name(view.name)}", schema)


def _may_be_broken(trigger: Trigger, schema: Schema) -> bool:
    """Return False only if the client's SQLite compiles a statement that fires a table's trigger."""
    definition = trigger.definition
    table = schema.table(trigger.table)
    if table is None or isinstance(definition, tree.Unknown):
        return True

    name = quote_name(table.name)
    if definition.event == "INSERT":
        return not _compiles(f"INSERT INTO {name} DEFAULT VALUES", schema)
    if definition.event == "DELETE":
        return not _compiles(f"DELETE FROM {name}", schema)

    column = definition.columns[0].text if definition.columns else table.insertable[0].name
    return not _compiles(f"UPDATE {name} SET {quote_name(column)} = NULL", schema)


def _compiles(sql: str, schema: Schema) -> bool:
    return used_tables(parse_once(sql), schema) is not None
