"""Warn of the database files that a program writes beside its redirected ones: they are lost with the machine.

The processes of a run share a folder, with one record for each file: its path, and its state at the first open.
They compare the file with that when they open it again, and the owner of the redirection does at the end.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress

from pyrqlite._facade.database_paths import DatabaseName, FileRedirect, real_path, routes


def records_folder(route: FileRedirect) -> str:
    """Return the folder of the records. It exists as long as the redirection."""
    return f"{route.marker}-local"


def watch_local_file(database: DatabaseName) -> None:
    """Record a file that is not redirected, before it is opened. Warn if this run has written it."""
    route = next(iter([*routes.values()]), None)
    if route is None or (path := real_path(database)) is None:
        return
    from hashlib import sha256  # each redirected process imports this module

    record = os.path.join(records_folder(route), sha256(os.fsencode(path)).hexdigest())
    if os.path.exists(record):
        warn_if_written(record)
        return
    # Another process may be faster, or the program has become another user.
    with suppress(OSError), open(record, "x") as file:
        json.dump([path, _state_of(path)], file)


def warn_if_written(record: str) -> None:
    """Warn if the file of this record has changed, unless a process has done that already."""
    with suppress(OSError, ValueError), open(record) as file:  # it may be empty still
        path, first_state = json.load(file)
        if _state_of(path) not in ([], first_state):
            os.mkdir(f"{record}-warned")  # fails for all but the first
            print(
                f"pyrqlite: warning: the program has written {path}, which is not redirected, so that data "
                "is only on this machine. If you need it, redirect the file to a cluster of its own",
                file=sys.stderr,
                flush=True,
            )


def _state_of(path: str) -> list[int]:
    """Return size and time of the file and its WAL. It opens neither: to close it would drop SQLite's locks."""
    state = []
    for name in (path, f"{path}-wal"):
        with suppress(OSError):
            if (status := os.stat(name)).st_size:  # a reader makes an empty WAL
                state += [status.st_size, status.st_mtime_ns]
    return state
