"""Delete the version rows of dropped and renamed tables after DDL.

Every read set contains the conflict range WRITES_ALL. If a row's version is not newer than the
version of WRITES_ALL, any commit that conflicts with the row also conflicts with WRITES_ALL, so the
row is redundant. DDL sets the version of WRITES_ALL to the current logical time, which makes the
version rows of every table redundant.

The key and lookup buckets of existing tables are neither deleted nor scanned. A table can have
thousands, so deleting them would stop every writer for seconds. The other rows of these tables are
deleted. `NextKeys` relies on that: a `sequence` row tells it that a client has reserved keys.
"""

from pyrqlite._database.system_tables.tracked_tables import TRACKED_NAMES
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._plan.conflicts.conflict_ranges import (
    WRITES_ALL,
    bucket_intervals_sql,
    is_table_range_sql,
    table_stem_sql,
)
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX

# Each node creates its statistics tables at a different time.
_TABLES = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
# The intervals of names between the buckets that stay.
_GAPS = one_line(f"""
    SELECT lag(stop, 1, '') OVER (ORDER BY start) AS low, start AS high FROM (
        {bucket_intervals_sql(_TABLES)}
        -- A blob sorts after all names, so it ends the last gap.
        UNION ALL SELECT x'', x''
    )
""")
PRUNE_VERSIONS = one_line(f"""
    DELETE FROM {VERSIONS}
    WHERE name IN (SELECT name FROM ({_GAPS}) CROSS JOIN {VERSIONS} ON name > low AND name < high)
    AND n <= (SELECT n FROM {VERSIONS} WHERE name = '{WRITES_ALL}') AND {is_table_range_sql("name")}
    -- The database name and tracked table names may look like conflict ranges.
    AND name NOT GLOB '{INTERNAL_PREFIX}* *'
    -- Keep the rows of tracked tables, even after a rename: capture triggers cannot recreate them.
    AND {table_stem_sql("name")} COLLATE NOCASE NOT IN (SELECT {table_stem_sql("tracked")} FROM ({TRACKED_NAMES}))
""")
