"""Keep full-text tables and R*Trees intact when an application empties or drops all tables.

Reflection leaves out their shadow tables, which the driver refuses to change. It also sorts the tables
for the usual reversed order. An index that triggers maintain is emptied last, or they would remove
entries that are already gone. Any other is emptied first, while its content still lists the entries.
"""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Table

from pyrqlite.hooks import fold, migration_hooks

_DEFINITIONS = "SELECT sql FROM sqlite_schema WHERE type != 'view' AND rootpage = 0"
# Each of these virtual tables has a shadow table with one of these suffixes.
_SUFFIXES = ("idx", "rowid", "segdir")
_INDEXES = "rqlite_indexes"


def without_shadows(connection: Any, names: list[str], info_cache: Any) -> list[str]:
    """Return the table names apart from shadow tables, and note where each index is sorted."""
    folded = set(map(fold, names))
    if not any(f"{name}_{suffix}" in folded for name in folded for suffix in _SUFFIXES):
        return names

    definitions = connection.exec_driver_sql(_DEFINITIONS).scalars().all()
    owners = migration_hooks.shadow_tables(definitions)
    if info_cache is not None:
        maintained = migration_hooks.trigger_targets(definitions)
        indexes = (name for name in names if fold(name) in owners.values())
        info_cache[_INDEXES] = {name: -1 if fold(name) in maintained else 1 for name in indexes}
    return [name for name in names if fold(name) not in owners]


def add_dependencies(table: Table, info_cache: Mapping[Any, Any]) -> None:
    """Sort a table among those that have been reflected so far."""
    places = info_cache.get(_INDEXES, {})
    place = places.get(table.name, 0)
    tables = table.metadata.tables
    keys = (f"{table.schema}.{name}" if table.schema else name for name in places)
    for other in tables.values() if place else (tables[key] for key in keys if key in tables):
        if places.get(other.name, 0) < place:
            table.add_is_dependent_on(other)
        elif places.get(other.name, 0) > place:
            other.add_is_dependent_on(table)
