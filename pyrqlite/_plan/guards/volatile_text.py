"""Build conditions that search the text in sqlite_schema for volatile SQL, on the server."""

from pyrqlite._protocol.server_extensions import UNFLAGGED
from pyrqlite._sql.minify import one_line

# The unflagged functions as they are spelled in a call.
_CALLS = f"SELECT lower(name) || iif(name GLOB 'current_*', '', '(') AS f FROM {UNFLAGGED}"
# The ends of the date functions' names, with the current time as their argument.
_CLOCKS = [
    *(f"{name}()" for name in ("date", "time", "day", "epoch")),
    *(f"{name}(''[ns][ou][wb]" for name in ("date", "time", "day", "epoch")),
    "strftime(*,''now''",
]


def _has_call(text: str) -> str:
    """Return whether `text` has the call `f`, and not merely a longer or quoted name."""
    padded = f"' ' || replace(lower({text}), ' (', '(') || ' '"
    return f"""{padded} GLOB '*[^a-z0-9_"''`[]' || f || iif(f GLOB '*(', '*', '[^a-z0-9_]*')"""


def calls_volatile(text: str) -> str:
    """Return a condition that is true if the SQL in `text` reads a clock or a random source."""
    squeezed = f"replace(lower({text}), ' ', '')"
    tests = [f"{squeezed} GLOB '*{clock}*'" for clock in _CLOCKS]

    # Triggers rightly use these two counters after their own writes.
    calls = f"{_CALLS} AND name NOT IN ('changes', 'last_insert_rowid')"
    return f"({' OR '.join(tests)} OR EXISTS (SELECT 1 FROM ({calls}) WHERE {_has_call(text)}))"


# `s` is a table's row in sqlite_schema. It names a volatile function more often than its columns'
# names and DEFAULTs do.
HAS_VOLATILE_CHECK = one_line(f"""
    instr(lower(s.sql), 'check') AND EXISTS (
        SELECT 1 FROM ({_CALLS}),
            (SELECT replace(lower(s.sql), ' ', '') AS whole,
                replace(lower(group_concat(name || ',' || ifnull(dflt_value, ''))), ' ', '') AS parts
            FROM pragma_table_xinfo(s.name, 'main'))
        WHERE length(whole) - length(replace(whole, f, ''))
            > length(parts) - length(replace(parts, f, '')) AND {_has_call("s.sql")}
    )
""")
# For a row of pragma_table_xinfo.
IS_COMPUTED = one_line("""
    (instr(dflt_value, '(') OR instr(lower(dflt_value), 'current_'))
    AND (dflt_value NOT GLOB '''*''' OR dflt_value GLOB '?*''*?')
""")
