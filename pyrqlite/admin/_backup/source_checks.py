"""Refuse to load a SQLite file that is damaged, incomplete or a replica."""

import os
from collections.abc import Collection
from contextlib import suppress
from typing import BinaryIO

from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS, POSITION
from pyrqlite._sql.schema import INTERNAL_PREFIX, REPLICA_ID
from pyrqlite.admin._backup.file_access import open_database
from pyrqlite.admin._backup.integrity import is_sqlite
from pyrqlite.admin._backup.redefined_tables import SYSTEM_COLUMNS, redefined_tables
from pyrqlite.errors import ProgrammingError

_JOURNAL_HEADER_BYTES = 28
# An FTS4 index can be out of date with its external content table. This is harmless, so such a
# backup must still load.
_STALE_INDEX = "malformed inverted index for FTS4"
_OTHER_ORDER = "row not in PRIMARY KEY order"


def check_not_replica(file: BinaryIO, name: str) -> None:
    """Raise ProgrammingError if `file` is a SQLite file that was copied from a local replica."""
    import apsw

    head = file.read(100)
    file.seek(0)
    if not is_sqlite(head):
        return

    tables = []
    query = f"SELECT name FROM sqlite_schema WHERE name GLOB '{INTERNAL_PREFIX}*'"
    with suppress(apsw.Error), open_database(file.name) as database:  # damage is reported later
        tables = [str(table) for (table,) in database.execute(query)]

    refuse_replica(name, tables, int.from_bytes(head[68:72]))


def refuse_replica(name: str, tables: Collection[str], application_id: int = 0) -> None:
    """Raise ProgrammingError if a file with these tables and this application ID is a replica.

    rule                                    without it
    look for the position table             a dump, or a file built from a dump, would be loaded
    look at the application ID              a new replica, whose tables are still in its WAL, would
                                              be loaded as an empty database
    accept a file with idempotency keys,    a cluster that another tool once restored from a replica
      which a replica never has               could not load its own backups
    """
    if IDEMPOTENCY_KEYS in tables:
        return

    if POSITION in tables or application_id == REPLICA_ID:
        raise ProgrammingError(
            f"{name} is a local replica or a copy of one, so it lacks the cluster's triggers, "
            "virtual tables and untracked tables: nothing was sent. Load a backup instead. If the "
            "replica is your last copy, run `pyrqlite export file:FILE clean.db` on its SQLite "
            "file, and `PRAGMA application_id = 0` in clean.db. Then load clean.db, and create the "
            "missing tables and triggers again."
        )


def check_no_journal(name: str) -> None:
    """Raise ProgrammingError if the database has changes in a WAL or rollback journal."""
    for suffix in ("-wal", "-journal"):
        journal = os.path.realpath(name) + suffix
        if _has_header(journal):
            raise ProgrammingError(
                f"{journal} holds changes that are not in the database file: close the programs "
                f'that use the database, or run `sqlite3 {name} ".backup copy.db"` and load the '
                "copy"
            )


def _has_header(journal: str) -> bool:
    # With journal_mode=PERSIST, a commit fills the header with zeros and leaves the file.
    if not os.path.exists(journal):
        return False
    with open(journal, "rb") as file:
        return any(file.read(_JOURNAL_HEADER_BYTES))


def check_integrity(path: str, name: str) -> None:
    """Raise ProgrammingError for a corrupt file, before it can replace the cluster's data."""
    import apsw

    try:
        with open_database(path) as database:
            rows = database.execute("PRAGMA quick_check").fetchall()
            messages = (str(row[0]) for row in rows)
            problem = next((text for text in messages if not text.startswith(_STALE_INDEX)), "ok")
    except apsw.SQLError as error:
        raise ProgrammingError(
            f"{name} cannot be checked for damage ({error}): nothing was sent. If it needs an extension that the "
            "server has, run PRAGMA quick_check on the file with that extension loaded. Only if "
            "the result is ok, load it with check=False (--no-check)."
        ) from error
    except apsw.Error as error:
        problem = str(error)

    if problem.startswith("fts5: checksum mismatch"):
        raise ProgrammingError(
            f"a full-text index in {name} does not match its rows ({problem}): nothing was sent. "
            "This can happen if SQLite before 3.53 has indexed a float. Rebuild the index in a "
            "copy of the file: python -m apsw COPY \"INSERT INTO name(name) VALUES ('rebuild')\", "
            "where name is the table's name."
        )
    if problem.startswith(_OTHER_ORDER):
        raise ProgrammingError(
            f"{name} is damaged, or was sorted by a redefined collation ({problem}): nothing was "
            "sent. In the second case, load it with check=False (--no-check), which sorts it again."
        )
    if problem != "ok":
        raise ProgrammingError(
            f"{name} is a damaged SQLite file ({problem}): nothing was sent. Try `sqlite3 {name} "
            ".recover` to salvage the data. This needs a sqlite3 that was built with sqlite_dbpage."
        )


def check_system_tables(path: str, name: str) -> None:
    with open_database(path) as database:
        tables = redefined_tables(database.execute(SYSTEM_COLUMNS))

    if tables:
        raise ProgrammingError(
            f"another program has redefined the driver's tables in {name} ({', '.join(tables)}), "
            "so a write could be applied twice: nothing was sent. Make the copy from the output of "
            "`pyrqlite export`. If you have only this file, run `pyrqlite export file:FILE clean.db` "
            "on it, and load clean.db."
        )
