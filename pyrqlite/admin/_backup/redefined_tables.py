"""Find the driver's tables that another program has recreated with a different definition.

Table copiers such as db-to-sqlite drop NOT NULL and WITHOUT ROWID. The driver relies on both: for
example, a NOT NULL violation is what stops a write from being applied twice.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any

from pyrqlite._plan.binding.system_table_names import CREATE, create
from pyrqlite._sql.identifiers import quote_string
from pyrqlite._sql.schema import affinity_of

# Compare properties instead of the DDL, which a faithful copy may spell differently. The last
# property is true if the table has a rowid in addition to its primary key.
SYSTEM_COLUMNS = f"""
    SELECT t.name, c.type, lower(c.name), c."notnull" OR c.pk, c.pk, EXISTS (
        SELECT 1 FROM pragma_index_list(t.name) i, pragma_index_xinfo(i.name) x
        WHERE i.origin = 'pk' AND x.cid = -1
    )
    FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND t.name IN ({", ".join(map(quote_string, CREATE))})
"""


def redefined_tables(rows: Iterable[Sequence[Any]]) -> list[str]:
    """Return the names of the redefined tables, given the result of `SYSTEM_COLUMNS`."""
    import apsw

    with closing(apsw.Connection(":memory:")) as model:
        for table in CREATE:
            model.execute(create(table))
        expected = _columns_by_table(model.execute(SYSTEM_COLUMNS))

    # The change log has additional columns if a tracked table has a composite key.
    found = _columns_by_table(rows)
    return sorted(table for table in found if not found[table].issuperset(expected[table]))


def _columns_by_table(rows: Iterable[Sequence[Any]]) -> dict[str, set[tuple[Any, ...]]]:
    columns = defaultdict(set)
    for table, declared_type, *properties in rows:
        columns[table].add((affinity_of(declared_type), *properties))
    return columns
