"""Make one self-contained SQLite file: with the changes in its WAL, or without the objects of the driver."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import apsw

from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite.admin._backup.backup_files import (
    SourceFile,
    inspect_source,
    open_database,
    temporary_file,
)
from pyrqlite.errors import OperationalError


@contextmanager
def sqlite_errors(what: str) -> Iterator[None]:
    """Raise the errors of the client's SQLite as OperationalError. `what` is the action that failed."""
    try:
        yield
    except apsw.Error as error:
        raise OperationalError(f"cannot {what}: {error}; check the file and the disk") from error


def has_wal(path: str) -> bool:
    """Return whether a WAL beside the file may hold a part of its data."""
    wal = f"{os.path.realpath(path)}-wal"
    return os.path.exists(wal) and os.path.getsize(wal) > 0 and os.path.getsize(path) > 0


def has_tables(path: str) -> bool:
    """Return whether a SQLite file may have tables. It is only read, and no file is made beside it."""
    with sqlite_errors(f"read {path}"), open_database(path) as database:
        return has_wal(path) or bool(database.execute("SELECT count(*) FROM sqlite_schema").get)


@contextmanager
def merged_copy(path: str, *, check: bool) -> Iterator[SourceFile]:
    """Open a temporary copy with all that is committed in a file and its WAL. Both stay as they are."""
    with temporary_file() as file:
        with (
            sqlite_errors(f"copy {path}"),
            closing(apsw.Connection(path, apsw.SQLITE_OPEN_READONLY)) as original,
            closing(apsw.Connection(file.name)) as copy,
            copy.backup("main", original, "main") as backup,
        ):
            backup.step()
        yield inspect_source(file, path, check=check)


def make_plain(path: str) -> None:
    """Drop the driver's tables and triggers from a backup, and end its WAL mode.

    There is no VACUUM: it may change rowids, and it needs the server's extensions.
    """
    with sqlite_errors("prepare the file"), closing(apsw.Connection(path)) as database:
        database.pragma("journal_mode", "delete")
        database.pragma("secure_delete", True)
        own = f"SELECT type, name FROM sqlite_schema WHERE name GLOB '{INTERNAL_PREFIX}*'"
        with database:
            for kind, name in list[Any](database.execute(own)):
                database.execute(f"DROP {kind} IF EXISTS {quote_name(name)}")
