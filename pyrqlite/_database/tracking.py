"""Tracked tables: triggers note the writes of other programs in the version table.

During a write of the driver, which notes more exactly what it changes, a row of that table turns the triggers off.

A migration that rebuilds a table drops its triggers. So the version table also has a row for each tracked name.
"""

from __future__ import annotations

import json

from pyrqlite._database.versions import TIME
from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._plan.regions import ANYTHING, Partition, Region
from pyrqlite._protocol.messages import Result
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_text
from pyrqlite._sql.layout import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import parse_once

BEGIN = (
    f"INSERT INTO {VERSIONS} VALUES ('driver', 1) ON CONFLICT (name) DO UPDATE SET n = excluded.n"
)
END = f"DELETE FROM {VERSIONS} WHERE name = 'driver'"
_ROW = f"{INTERNAL_PREFIX}tracked "
CLOCK_AND_NAMES = (
    f"{TIME}, json_group_array(substr(name, {len(_ROW) + 1})) FROM {VERSIONS}"
    f" WHERE name GLOB '{_ROW}*'"
)
_EVENTS = ("INSERT", "UPDATE", "DELETE")


def track(table: str) -> list[str]:
    """Return the statements that create the triggers of a table."""
    rows = ", ".join(f"({quote_text(region)})" for region in _write_set(fold(table)))
    triggers = [
        one_line(f"""
            CREATE TRIGGER IF NOT EXISTS {quote_name(_name(table, event))} AFTER {event} ON {quote_name(table)}
            WHEN NOT EXISTS (SELECT 1 FROM {VERSIONS} WHERE name = 'driver')
            BEGIN
                INSERT INTO {VERSIONS}
                -- The clock plus one: the time of day would differ between nodes.
                SELECT column1, coalesce((SELECT n FROM {VERSIONS} WHERE name = '{ANYTHING}'), 0) + 1
                -- Without WHERE, SQLite would take ON for a part of a join.
                FROM (VALUES {rows}) WHERE 1
                ON CONFLICT (name) DO UPDATE SET n = excluded.n;
            END
        """)
        for event in _EVENTS
    ]
    return [*triggers, f"REPLACE INTO {VERSIONS} VALUES ({quote_text(_ROW + fold(table))}, 0)"]


def _write_set(name: str) -> tuple[Region, ...]:
    """Return the write set of a table's triggers."""
    return (
        ANYTHING,
        Region.unspecified_rows(name),
        Region.whole_table(name),
        Partition.by_existence(name).unspecified,
    )


def untrack(table: str) -> list[str]:
    """Return the statements that drop the triggers of a table."""
    forget = f"DELETE FROM {VERSIONS} WHERE name = {quote_text(_ROW + fold(table))}"
    return [*(_drop(_name(table, event)) for event in _EVENTS), forget]


def names_in(result: Result) -> frozenset[str]:
    """Return the tracked names in the result of CLOCK_AND_NAMES; none if there is no version table yet."""
    return frozenset(() if result.error is not None else json.loads(result.values[0][1]))


def repairs(schema: Schema, names: frozenset[str]) -> list[str]:
    """Return the statements that track rebuilt and renamed tables again. `names` are the tracked names.

    After a rename both names are tracked: some migrations move the old table away, and then make the new one.
    """
    drops: list[str] = []
    creations: list[str] = []
    for name in sorted(names.union(schema.tracked) & schema.tables.keys()):
        found = schema.tracked.get(name, {})
        is_intact = name in names and found.keys() == {_name(name, event) for event in _EVENTS}
        # The triggers of an older driver may note fewer regions.
        is_intact &= all(_literals_in(sql).issuperset(_write_set(name)) for sql in found.values())
        if schema.tables[name].kind == "table" and not is_intact:
            drops += map(_drop, sorted(found))
            creations += track(schema.tables[name].name)
    return drops + creations


def _literals_in(trigger: str) -> set[object]:
    return {each.value for each in parse_once(trigger).tree.walk(tree.Literal)}


def _drop(trigger: str) -> str:
    return f"DROP TRIGGER IF EXISTS {quote_name(trigger)}"


def _name(table: str, event: str) -> str:
    return f"{INTERNAL_PREFIX}{event.lower()}_{fold(table)}"
