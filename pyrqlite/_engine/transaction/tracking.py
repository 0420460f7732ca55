"""Tracked tables: triggers note the writes of other programs in the version table.

During a write of the driver, which notes more exactly what it changes, a row of that table turns the triggers off.
"""

from __future__ import annotations

from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._plan.regions import ANYTHING, Region
from pyrqlite._sql.identifiers import fold, quote_name, quote_text
from pyrqlite._sql.layout import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX

BEGIN = (
    f"INSERT INTO {VERSIONS} VALUES ('driver', 1) ON CONFLICT (name) DO UPDATE SET n = excluded.n"
)
END = f"DELETE FROM {VERSIONS} WHERE name = 'driver'"
_EVENTS = ("INSERT", "UPDATE", "DELETE")


def track(table: str) -> list[str]:
    """Return the statements that create the triggers of a table."""
    write_set = (ANYTHING, Region.unspecified_rows(fold(table)), Region.whole_table(fold(table)))
    rows = ", ".join(f"({quote_text(region)})" for region in write_set)
    return [
        one_line(f"""
            CREATE TRIGGER IF NOT EXISTS {_name(table, event)} AFTER {event} ON {quote_name(table)}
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


def untrack(table: str) -> list[str]:
    """Return the statements that drop the triggers of a table."""
    return [f"DROP TRIGGER IF EXISTS {_name(table, event)}" for event in _EVENTS]


def _name(table: str, event: str) -> str:
    return quote_name(f"{INTERNAL_PREFIX}{event.lower()}_{fold(table)}")
