"""The format number of the system tables, which `docs/protocol.md` describes.

A release that changes the format creates an empty table with the number in its name. Every client
loads the schema anyway, so reading the number costs no request. Format 1 needs no such table.

A database keeps format 1 until it gets a trigger that only format 2 pins (`pinning/renewal.py`).
"""

from __future__ import annotations

from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._protocol.sql_errors import fail_with
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite.errors import NotSupportedError

FORMAT = 2
_PREFIX = f"{INTERNAL_PREFIX}format_"
NEWER_FORMAT = "pyrqlite format"
# DDL and scripts may run without a current schema, so the server checks the number for them. Like
# `version_table.TAKE_LOCK`, this statement takes SQLite's write lock and deletes nothing.
CHECK_FORMAT = one_line(f"""
    DELETE FROM {VERSIONS} WHERE name = '' AND (
        SELECT {fail_with(NEWER_FORMAT)} FROM main.sqlite_schema
        WHERE name GLOB '{_PREFIX}*' AND substr(name, {len(_PREFIX) + 1}) + 0 > {FORMAT}
    )
""")


def has_newer_tables(schema: Schema) -> bool:
    """Return whether the database has a higher format number than this release."""
    suffixes = (name.removeprefix(_PREFIX) for name in schema.tables if name.startswith(_PREFIX))
    return any(suffix.isdecimal() and int(suffix) > FORMAT for suffix in suffixes)


def newer_format_error() -> NotSupportedError:
    """Return the error for a write to such a database."""
    return NotSupportedError(
        f"the driver's tables in this database have a newer format than this release's format {FORMAT}. "
        "Nothing was written: upgrade pyrqlite"
    )
