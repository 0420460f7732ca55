"""Notice DDL that adds volatile SQL to a write's tables while the write waits in a node's queue.

A new trigger that is pinned needs no guard, because every queued write carries a time and a key.
Other new SQL was not there when the driver froze the write. The queue cannot report an error, so all
nodes skip such a write, as they skip one that violates a new constraint.
"""

from collections.abc import Iterable

from pyrqlite._plan.guards.volatile_text import HAS_VOLATILE_CHECK, IS_COMPUTED, calls_volatile
from pyrqlite._sql.identifiers import quote_string
from pyrqlite._sql.marked_text import MARK
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX


def volatile_count(names: Iterable[str]) -> str:
    """Return SQL for the number of volatile definitions that a write to these tables may run."""
    defaults = (
        "SELECT count(*) FROM pragma_table_xinfo(s.name, 'main')"
        f" WHERE {IS_COMPUTED} AND {calls_volatile('dflt_value')}"
    )
    in_table = f"({defaults}) + ({HAS_VOLATILE_CHECK})"
    named = f"tbl_name COLLATE NOCASE IN ({','.join(map(quote_string, sorted(names)))})"
    return one_line(f"""
        (SELECT total(iif(rootpage, {in_table}, {calls_volatile("s.sql")})) FROM main.sqlite_schema s
        WHERE type != 'index' AND name NOT GLOB '{INTERNAL_PREFIX}*' AND NOT instr(sql, '{MARK}')
            AND ({named} OR type = 'table' AND EXISTS (
                -- A trigger can use the DEFAULTs of this table.
                SELECT 1 FROM (
                    SELECT lower(sql) AS body FROM main.sqlite_schema
                    WHERE type = 'trigger' AND name NOT GLOB '{INTERNAL_PREFIX}*' AND {named} LIMIT -1
                ) WHERE body GLOB '*into*' || lower(s.name) || '*'
            )))
    """)
