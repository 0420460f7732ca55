"""The tables of the driver in the user's database. Reflection and Alembic hide them by their common prefix."""

from __future__ import annotations

from pyrqlite._sql.schema import INTERNAL_PREFIX

VERSIONS = f"{INTERNAL_PREFIX}versions"
ROW_KEYS = f"{INTERNAL_PREFIX}keys"
QUEUE = f"{INTERNAL_PREFIX}queue"
IDEMPOTENCY_KEYS = f"{INTERNAL_PREFIX}commits"
LAST_ROWID = f"{INTERNAL_PREFIX}rowid"

CREATE = {
    # The time of the last change of each named part of the database. Without rowids, so that a write to it does not
    # change last_insert_rowid().
    VERSIONS: "(name TEXT PRIMARY KEY, n INTEGER NOT NULL) WITHOUT ROWID",
    # For each table the key after all reserved ones.
    ROW_KEYS: "(name TEXT PRIMARY KEY, next INTEGER NOT NULL) WITHOUT ROWID",
    # The transactions that have a lock or wait for one.
    QUEUE: "(ticket INTEGER PRIMARY KEY, name TEXT NOT NULL, holder TEXT NOT NULL)",
    # The idempotency keys of writes. The number makes a new rowid in each write. Else last_insert_rowid() could be
    # that of an earlier write, which a node forgets when it restarts.
    IDEMPOTENCY_KEYS: "(number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, counts TEXT)",
    # Always empty. A request inserts a row and deletes it, to set last_insert_rowid().
    LAST_ROWID: "(id INTEGER PRIMARY KEY)",
}


def create(table: str) -> str:
    """Return the statement that creates one of these tables."""
    return f"CREATE TABLE IF NOT EXISTS {table} {CREATE[table]}"
