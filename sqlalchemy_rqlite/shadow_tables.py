"""Keep full-text tables and R*Trees intact when an application empties or drops all tables.

Reflection leaves out their shadow tables, which the driver refuses to change. It also sorts an index
before the other tables, so that the usual reversed order empties it last. Otherwise, their triggers
would remove entries that are already gone.
"""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Table

from pyrqlite.hooks import fold, migration_hooks

_DEFINITIONS = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND rootpage = 0"
# Each of these virtual tables has a shadow table with one of these suffixes.
_SUFFIXES = ("idx", "rowid", "segdir")
_INDEXES = "rqlite_indexes"


def without_shadows(connection: Any, names: list[str], info_cache: Any) -> list[str]:
    """Return the table names apart from shadow tables, and note which of them are indexes."""
    folded = set(map(fold, names))
    if not any(f"{name}_{suffix}" in folded for name in folded for suffix in _SUFFIXES):
        return names

    owners = migration_hooks.shadow_tables(connection.exec_driver_sql(_DEFINITIONS).scalars())
    if info_cache is not None:
        info_cache[_INDEXES] = {name for name in names if fold(name) in owners.values()}
    return [name for name in names if fold(name) not in owners]


def add_dependencies(table: Table, info_cache: Mapping[Any, Any]) -> None:
    """Make the ordinary tables that have been reflected so far depend on the indexes."""
    indexes = info_cache.get(_INDEXES, ())
    tables = table.metadata.tables
    if table.name in indexes:
        for other in tables.values():
            if other.name not in indexes:
                other.add_is_dependent_on(table)
        return

    for key in (f"{table.schema}.{name}" if table.schema else name for name in indexes):
        if key in tables:
            table.add_is_dependent_on(tables[key])
