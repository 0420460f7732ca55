"""Delete redundant version rows after DDL, including rows for dropped and renamed tables.

Every read set contains the conflict range WRITES_ALL. If a row's version is not newer than the
version of WRITES_ALL, any commit that conflicts with the row also conflicts with WRITES_ALL, so the
row is redundant. DDL sets the version of WRITES_ALL to the current logical time, which makes the
version rows of every table redundant. Deleting all those rows leaves little for the next DDL
statement to scan.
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
    -- The database name and tracked table names may look like conflict ranges.
    AND name NOT GLOB '{INTERNAL_PREFIX}* *'
    -- Keep the rows of tracked tables, even after a rename: capture triggers cannot recreate them.
    AND {table_stem_sql("name")} COLLATE NOCASE NOT IN (SELECT {table_stem_sql("tracked")} FROM ({TRACKED_NAMES}))
""")
