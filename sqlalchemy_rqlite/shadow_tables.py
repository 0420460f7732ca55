"""Keep full-text tables and R*Trees intact when an application empties or drops all tables.

Reflection leaves out their shadow tables, which the driver refuses to change. It also sorts an index
before the tables whose triggers maintain it, so that the usual reversed order empties it last.
Otherwise, those triggers would remove entries that are already gone.
"""

from collections.abc import Collection, Mapping
from typing import Any

from sqlalchemy import Table

from pyrqlite.hooks import fold, migration_hooks

_DEFINITIONS = "SELECT sql FROM sqlite_schema WHERE type = 'trigger' OR rootpage = 0"
# Each of these virtual tables has a shadow table with one of these suffixes.
_SUFFIXES = ("idx", "rowid", "segdir")
_WRITERS = "rqlite_index_writers"


def without_shadows(connection: Any, names: list[str], info_cache: Any) -> list[str]:
    """Return the table names apart from shadow tables, and note which tables maintain an index."""
    folded = set(map(fold, names))
    if not any(f"{name}_{suffix}" in folded for name in folded for suffix in _SUFFIXES):
        return names

    definitions = connection.exec_driver_sql(_DEFINITIONS).scalars()
    shadows, writers = migration_hooks.describe_indexes(definitions)
    if info_cache is not None:
        info_cache[_WRITERS] = writers
    return [name for name in names if fold(name) not in shadows]


def add_dependencies(table: Table, info_cache: Mapping[Any, Any]) -> None:
    """Make tables depend on the indexes that they maintain, once `table` completes such a pair."""
    pairs: Collection[tuple[str, str]] = info_cache.get(_WRITERS, ())
    own_pairs = [pair for pair in pairs if fold(table.name) in pair]
    if not own_pairs:
        return

    siblings = (other for other in table.metadata.tables.values() if other.schema == table.schema)
    tables = {fold(sibling.name): sibling for sibling in siblings}
    for writer, index in own_pairs:
        if writer in tables and index in tables:
            tables[writer].add_is_dependent_on(tables[index])
