"""Delete redundant rows from the version table after DDL, including the rows of dropped and renamed tables.

Every read set contains the region WRITES_ALL. If a region is newer than a transaction but not newer than
WRITES_ALL, then WRITES_ALL is newer than that transaction too, and reports the conflict. So the region's row can be
deleted at any time, whether or not its table exists. DDL raises WRITES_ALL to the clock, which makes all table
regions redundant. Deleting them all, not only those of dropped tables, leaves little for the next DDL to scan.
"""

from __future__ import annotations

from pyrqlite._database.system_tables.tracked_tables import TRACKED_NAMES
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL, is_table_range_sql, table_stem_sql
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX

PRUNE_VERSIONS = one_line(f"""
    DELETE FROM {VERSIONS}
    WHERE n <= (SELECT n FROM {VERSIONS} WHERE name = '{WRITES_ALL}') AND {is_table_range_sql("name")}
    -- The database name and tracked table names may end like a region.
    AND name NOT GLOB '{INTERNAL_PREFIX}* *'
    -- Capture triggers only update their rows, so these must exist, even while the table has another name.
    AND {table_stem_sql("name")} COLLATE NOCASE NOT IN (SELECT {table_stem_sql("tracked")} FROM ({TRACKED_NAMES}))
""")
