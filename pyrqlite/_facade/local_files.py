"""Warn when an application writes to SQLite files that are not redirected, and so not replicated.

The processes in a run share a directory with one record per file, holding its path and its state
when first opened. The file is compared with its record on each later open and when the redirection
ends.
"""

import json
import os
import sys
from contextlib import suppress
from itertools import product

from pyrqlite._facade.database_paths import DatabaseName, FileRedirect, real_path, routes

_IN_MEMORY = "memory"  # an empty record for all in-memory databases
_REFUSED = "refused"  # an empty record from `startup/sitecustomize.py`


def records_folder(route: FileRedirect) -> str:
    """Return the records directory, which exists for the lifetime of the redirection."""
    return f"{route.marker}-local"


def watch_local_file(database: DatabaseName) -> None:
    """Watch for writes to a database file that is not redirected.

    Call this before each open. The first call records the file's state, and later calls warn if the
    file has changed.
    """
    active_routes = list(routes.values())
    if not active_routes:
        return

    path = real_path(database)
    if path is None:
        with suppress(OSError):  # as below
            open(os.path.join(records_folder(active_routes[0]), _IN_MEMORY), "x").close()
        return

    from hashlib import sha256  # lazy, to keep child startup fast

    record_name = sha256(os.fsencode(path)).hexdigest()
    record = os.path.join(records_folder(active_routes[0]), record_name)
    if os.path.exists(record):
        warn_if_written(record)
        return

    # Another process may create the record first, or this process may have switched users.
    with suppress(OSError), open(record, "x") as file:
        json.dump([path, _state_of(path)], file)


def is_disuse_explained() -> bool:
    """Return whether a process in this run has opened a database in memory, or lacks pyrqlite."""
    records = product(map(records_folder, routes.values()), (_IN_MEMORY, _REFUSED))
    return any(os.path.exists(os.path.join(*record)) for record in records)


def warn_if_written(record: str) -> None:
    """Warn, once across all processes, if the recorded file has changed."""
    with suppress(OSError, ValueError), open(record) as file:  # the record may still be empty
        path, first_state = json.load(file)
        if _state_of(path) not in ([], first_state):
            os.mkdir(f"{record}-warned")  # succeeds only in the first process
            print(
                f"pyrqlite: warning: the application has written {path}, which is not redirected, so its data "
                "is only on this machine. To replicate the file, redirect it to a separate cluster",
                file=sys.stderr,
                flush=True,
            )


def _state_of(path: str) -> list[int]:
    """Return the size and modification time of the database and its WAL.

    The files are not opened, because closing them would release SQLite's POSIX locks.
    """
    state = []
    for name in (path, f"{path}-wal"):
        with suppress(OSError):
            status = os.stat(name)
            if status.st_size:  # ignore the empty WAL that readers create
                state += [status.st_size, status.st_mtime_ns]
    return state
