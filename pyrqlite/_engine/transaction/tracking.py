"""Tracked tables: triggers note the writes of other programs in the version table.

During a write of the driver, which notes more exactly what it changes, a row of that table turns the triggers off.
"""

from __future__ import annotations

from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._sql.identifiers import fold, quote_name, quote_text
from pyrqlite._sql.schema import INTERNAL_PREFIX

BEGIN = (
    f"INSERT INTO {VERSIONS} VALUES ('driver', 1) ON CONFLICT (name) DO UPDATE SET n = excluded.n"
)
END = f"DELETE FROM {VERSIONS} WHERE name = 'driver'"
_EVENTS = ("INSERT", "UPDATE", "DELETE")


def track(table: str) -> list[str]:
    """Return the statements that create the triggers of a table."""
    rows = ", ".join(f"({quote_text(fold(table) + mark)})" for mark in "!*")
    return [
        f"CREATE TRIGGER IF NOT EXISTS {_name(table, event)} AFTER {event} ON {quote_name(table)} "
        f"WHEN NOT EXISTS (SELECT 1 FROM {VERSIONS} WHERE name = 'driver') BEGIN "
        f"INSERT INTO {VERSIONS} SELECT column1, "
        f"coalesce((SELECT n FROM {VERSIONS} WHERE name = ''), 0) + 1 FROM (VALUES (''), {rows}) WHERE 1 "
        "ON CONFLICT (name) DO UPDATE SET n = excluded.n; END"
        for event in _EVENTS
    ]


def untrack(table: str) -> list[str]:
    """Return the statements that drop the triggers of a table."""
    return [f"DROP TRIGGER IF EXISTS {_name(table, event)}" for event in _EVENTS]


def _name(table: str, event: str) -> str:
    return quote_name(f"{INTERNAL_PREFIX}{event.lower()}_{fold(table)}")
