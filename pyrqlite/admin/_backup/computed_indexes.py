"""Find the indexes of a file that another SQLite may have sorted or computed differently.

For example, `round(4.35, 1)` is 4.4 in SQLite 3.40, and 4.3 in 3.53. Programs redefine NOCASE, and
ICU's order depends on its version. Queries through such an index miss rows. A check would cost about
as much as REINDEX, and would cover only one node, so these indexes are always rebuilt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX

if TYPE_CHECKING:
    import apsw

# Partial indexes, and indexes on an expression, on a virtual generated column or with a collation.
COMPUTED_INDEXES = f"""
    SELECT DISTINCT i.name, t.name
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.rootpage AND t.name NOT GLOB '{INTERNAL_PREFIX}*' AND (
        i.partial OR c.cid = -2 OR upper(c.coll) != 'BINARY'
        OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2)
    )
"""


def reindex_statements(database: apsw.Connection) -> list[str]:
    """Return a REINDEX statement for each index that depends on a collation or function."""
    import apsw

    try:
        names = [str(name) for name, _ in database.execute(COMPUTED_INDEXES)]
    except apsw.Error, UnicodeError:
        # The nodes may be able to read a schema that the client cannot.
        return ["REINDEX"]

    # Without the schema's name, SQLite would first look for a collation of that name.
    return [f"REINDEX main.{quote_name(name)}" for name in names]
