"""What SQLite may do for a client: its own authorizer asks here, however a statement is spelled.

Refused is what reaches beyond this database, what outlives its request in the connection that all
clients share, and what would take the database's safety away.
"""

from __future__ import annotations

import apsw

# PRAGMAs whose argument is a question, changes what is stored, or is meant for the whole server.
_WITH_ARGUMENT = frozenset(
    (
        *("foreign_key_check", "foreign_key_list", "index_info", "index_list", "index_xinfo"),
        *("integrity_check", "quick_check", "table_info", "table_list", "table_xinfo"),
        *("application_id", "auto_vacuum", "incremental_vacuum", "optimize", "user_version"),
        *("analysis_limit", "defer_foreign_keys", "foreign_keys", "legacy_alter_table"),
        *("read_uncommitted", "recursive_triggers"),
    )
)
ALWAYS_ALLOWED = frozenset((apsw.SQLITE_READ, apsw.SQLITE_SELECT, apsw.SQLITE_UPDATE))
UNSAFE_FUNCTION = "fts3_tokenizer"  # it takes an address in memory, which SQLite then calls
_REFUSED_ALONE = frozenset(("wal_checkpoint",))
_CREATE_RELATION = (
    *(apsw.SQLITE_CREATE_TABLE, apsw.SQLITE_CREATE_VIEW, apsw.SQLITE_CREATE_VTABLE),
    *(apsw.SQLITE_CREATE_TEMP_TABLE, apsw.SQLITE_CREATE_TEMP_VIEW),
)


def is_allowed(
    operation: int,
    first: str | None,
    second: str | None,
    database: str | None,
    *,
    running: bool,
    trigger: str,
) -> bool:
    """Return whether a client's statement may do this; the arguments are those of SQLite.

    ``running`` tells what a statement does by itself, such as VACUUM, from what a client has written.
    ``trigger`` is the name of the last trigger that a statement has begun to create.
    """
    if operation == apsw.SQLITE_PRAGMA:
        name = (first or "").lower()
        return name not in _REFUSED_ALONE if second is None else name in _WITH_ARGUMENT
    if operation == apsw.SQLITE_ATTACH:
        return running and first == ""  # VACUUM attaches a temporary database
    if operation == apsw.SQLITE_FUNCTION:
        return second != UNSAFE_FUNCTION
    if database != "temp":
        return True
    # A TEMP table would hide the real one from all other clients. The driver's triggers end with their request.
    # Only its INSERT into the schema shows that `CREATE TRIGGER temp.name` is temporary.
    if operation == apsw.SQLITE_INSERT:
        return trigger.startswith("_pyrqlite_")
    return operation not in _CREATE_RELATION
