"""Refuse a trigger's NULL that the firing statement's REPLACE would turn into a volatile DEFAULT.

Most values that may be NULL are refused in advance. A value that is computed from the clock, such as
a row's age, rarely is NULL, so a TEMP trigger checks it while the request runs.
"""

from hashlib import blake2s

from pyrqlite._plan.binding.cascades import fired_by
from pyrqlite._plan.determinism.evaluated_parts import all_changes
from pyrqlite._plan.determinism.refusals import replaced_nulls
from pyrqlite._plan.guards.skipped_actions import Watch
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement

REPLACED_NULL = (
    "REPLACE would turn a NULL from a trigger into a DEFAULT that differs between nodes: write "
    "coalesce() in the trigger"
)


def null_watches(statement: Statement, schema: Schema) -> list[Watch]:
    """Return a watch for each column in which a write's triggers may store such a NULL."""
    places = set()
    for change in all_changes(statement, schema):
        for trigger in fired_by(schema, change):
            for table, column, _ in replaced_nulls(trigger, change.resolution, schema):
                places.add((table.name, column.name))
    return [_watch(*place, event) for place in sorted(places) for event in ("INSERT", "UPDATE")]


def _watch(table: str, column: str, event: str) -> Watch:
    digest = blake2s(repr((table, column, event)).encode(), digest_size=6).hexdigest()
    name = f"{INTERNAL_PREFIX}null_{digest}"
    begin = (
        f"CREATE TEMP TRIGGER IF NOT EXISTS {name} BEFORE {event} ON main.{quote_name(table)}"
        f" WHEN new.{quote_name(column)} IS NULL BEGIN SELECT {refuse_with(REPLACED_NULL)}; END"
    )
    return Watch(None, begin, "", f"DROP TRIGGER IF EXISTS temp.{name}")
