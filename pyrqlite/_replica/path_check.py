"""Check that a path is free for a replica, so that a mistyped path never overwrites the user's file.

A replica is recognized by the application id in its SQLite header.
"""

from __future__ import annotations

import os
import stat
from contextlib import closing
from urllib.parse import quote

from pyrqlite._fork_safety import fork_barrier
from pyrqlite._replica import lock_file
from pyrqlite.errors import InterfaceError

# In the header of each replica: "rqlR".
APPLICATION_ID = 0x72716C52


def is_free(path: str) -> bool | None:
    """Return whether a file is missing, empty or a replica; None if it is not a SQLite file. Raises OSError."""
    import apsw

    try:
        status = os.stat(path)
    except FileNotFoundError:
        return True
    if not stat.S_ISREG(status.st_mode):
        return False
    if not status.st_size:
        return True
    # Only SQLite may open it: to close any other descriptor releases the locks of this process. An immutable
    # connection leaves no files beside it.
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    try:
        with closing(apsw.Connection(f"file:{quote(path)}?immutable=1", flags)) as connection:
            connection.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 1)  # it may be cut short
            return bool(connection.execute("PRAGMA application_id").get == APPLICATION_ID)
    except (apsw.NotADBError, apsw.CorruptError):
        return None
    except apsw.Error as error:
        raise OSError(str(error)) from error


def check_path(path: str) -> None:
    """Raise InterfaceError if this path cannot have a replica."""
    if not hasattr(os, "geteuid"):
        raise InterfaceError("replica needs Linux, macOS or another Unix: leave the option out")
    try:
        with fork_barrier():
            found = is_free(path)
    except OSError:
        return  # the poller reports it, and the nodes answer
    # With a lock beside it, it may be a replica that is damaged. That is no reason to stop the program.
    if found is False or (found is None and not os.path.exists(path + lock_file.SUFFIX)):
        raise InterfaceError(
            f"{path} is not a replica, so the driver does not overwrite it: give replica another path"
        )
