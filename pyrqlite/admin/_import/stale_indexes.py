"""Find indexes whose entries were computed by a SQLite version that gives different results.

For example, `round(4.35, 1)` is 4.4 in SQLite 3.40, and 4.3 in 3.53. The server must do the check,
because the client's SQLite may be yet another version.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite.connection import Connection
from pyrqlite.errors import Error

# The tables with a partial index, or an index on an expression or a virtual generated column.
_TABLES = f"""
    SELECT DISTINCT t.name
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.name NOT GLOB '{INTERNAL_PREFIX}*' AND (
        i.partial OR c.cid = -2
        OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2)
    )
"""
_MISMATCHES = (
    "SELECT 1 FROM pragma_integrity_check(?) WHERE ' ' || integrity_check GLOB '* index *'"
)


def stale_index_warnings(connection: Connection, timeout: float | None) -> Iterator[str]:
    """Yield a warning for each table that needs REINDEX, or that could not be checked."""
    try:
        tables = connection.execute(_TABLES).fetchall()
    except Error as error:
        yield f"the indexes on expressions were not checked: {error}"
        return

    for (table,) in tables:
        try:
            mismatches = connection.execute(_MISMATCHES, (table,), timeout=timeout).fetchall()
        except Error as error:
            yield f"the indexes of {table} were not checked: {error}"
            continue

        if mismatches:
            yield (
                f"queries can miss rows of {table}, because the server's SQLite computes one of "
                f"its indexes differently. Run REINDEX {quote_name(table)}."
            )
