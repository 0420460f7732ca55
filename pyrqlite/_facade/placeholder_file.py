"""The file at a redirected path. Programs ask whether it exists, and they copy, replace and delete it.

None of that reaches the cluster. So each `connect` compares the file with the state that the run knows: that at its
start, or the one that a process of it has noted since. A file that is missing at the start tells nothing, because
a new machine has none either. So a run that has deleted it, and has got no error, leaves a tombstone for the next.
"""

from __future__ import annotations

import os
import shlex
import struct
import sys
import zlib
from contextlib import closing, suppress

import apsw

import pyrqlite
from pyrqlite._facade.database_paths import FileFingerprint, FileRedirect, routes
from pyrqlite._sql.schema import PLACEHOLDER_ID, filter_user_objects
from pyrqlite.errors import NotSupportedError, hides_locals

_PAGE_SIZE = 512  # the smallest
# Two pages, and a byte that SQLite ignores. So the size tells it from a database, without a read: that would
# change the time of access, which `is_unchanged` needs.
_SIZE = 2 * _PAGE_SIZE + 1
_CONTENT = f"""
    PRAGMA page_size = {_PAGE_SIZE};
    PRAGMA application_id = {PLACEHOLDER_ID};
    CREATE TABLE placeholder_of_pyrqlite AS
    SELECT 'This file has no data, and a copy of it is no backup. The data is on an rqlite cluster. '
        || 'To make a backup, run: pyrqlite backup URL FILE' AS note;
"""
# SQLite only reads a file whose "write version" is above 2. So no program begins anew in it by mistake.
_WRITE_VERSION, _READ_ONLY = 18, 3
_STATE_RECORD = struct.Struct("QQqQ")
NO_FILE = FileFingerprint(0, 0, 0, 0)  # it is missing, or empty
DELETED = FileFingerprint(0, _SIZE, 0, 0)  # no file has it
_held: set[tuple[str, int]] = set()  # paths and inodes


def make_placeholder(path: str) -> None:
    """Write the placeholder, if the file is missing or empty. Do nothing if the folder is not ours."""
    if has_content(path):
        return
    with closing(apsw.Connection(":memory:")) as database:
        database.execute(_CONTENT)
        content = bytearray(database.serialize("main")).ljust(_SIZE, b"\0")
    content[_WRITE_VERSION] = _READ_ONLY
    with suppress(OSError), open(path, "ab", buffering=0) as file:
        with suppress(ImportError, OSError):  # not each system has this lock
            import fcntl

            fcntl.flock(file, fcntl.LOCK_EX)
        if not os.fstat(file.fileno()).st_size:  # of workers that start together, one writes
            file.write(content)


def has_content(path: str) -> bool:
    """Return whether the file exists, and is not empty."""
    return _size_of(path) > 0


def may_have_data(path: str) -> bool:
    """Return whether the file is more than a placeholder."""
    return _size_of(path) not in (0, _PAGE_SIZE, _SIZE)  # one page has no room for a table


def _size_of(path: str) -> int:
    try:
        return os.path.getsize(path)
    except OSError:
        return 0


def state_of(path: str) -> FileFingerprint:
    """Return the state of the file, for a later comparison."""
    with suppress(OSError):
        if (status := os.stat(path)).st_size:
            return FileFingerprint(
                status.st_ino, status.st_size, status.st_mtime_ns, _checksum(path)
            )
    return NO_FILE


def _checksum(path: str) -> int:
    with suppress(OSError), open(path, "rb") as file:
        return zlib.crc32(file.read(_SIZE))
    return 0


def is_unchanged(path: str, known: FileFingerprint) -> bool:
    """Return whether nobody has written, replaced or deleted the file. `touch` and `chmod` do not count."""
    try:
        status = os.stat(path)
    except OSError:
        return known == NO_FILE
    if not status.st_size or (status.st_ino, status.st_size) != (known.inode, known.size):
        return not status.st_size and known == NO_FILE
    # A program may copy its "backup" over the file, with the same bytes. Only `touch` sets both times.
    return status.st_mtime_ns == known.modified or (
        status.st_atime_ns >= status.st_mtime_ns and _checksum(path) == known.checksum
    )


def recorded_state(route: FileRedirect) -> FileFingerprint | None:
    """Return the state that a process has noted in the marker; None if there is none, or it cannot be read."""
    with suppress(OSError, struct.error), open(route.marker, "rb") as marker:
        return FileFingerprint(*_STATE_RECORD.unpack_from(marker.read()))
    return None


@hides_locals
def check_placeholder(path: str) -> None:
    """Raise NotSupportedError if a program expects other data at a redirected path than its cluster has."""
    route = routes[path]
    recorded = recorded_state(route)
    if not is_unchanged(path, known := recorded or route.state):
        if may_have_data(path):
            raise NotSupportedError(
                f"{path} was replaced or written while redirected, so the cluster does not have "
                "its data. To replace the cluster's data with this file, run the following "
                f"command and restart the program: pyrqlite load {shell_quote(route.url)} "
                f"{shell_quote(path)}"
            )
        if known != NO_FILE and _has_old_tables(path, route):
            _write_marker(route, _STATE_RECORD.pack(*known) + b"refused")
            raise NotSupportedError(
                f"{path} was deleted or replaced, but it is redirected, and the cluster still has "
                "its tables. To start over, drop the tables or use an empty cluster. To keep "
                "them, restart the program and do not let it remove the file. To restore a "
                "backup, use `pyrqlite load`"
            )
    elif recorded == route.state != NO_FILE:
        return
    make_placeholder(path)
    _record_state(path, route)


@hides_locals
def _has_old_tables(path: str, route: FileRedirect) -> bool:
    with closing(pyrqlite.connect(route.url, password=route.password, autocommit=True)) as cluster:
        has_any = cluster_has_tables(cluster)
    # Meanwhile another process may have begun anew on the empty cluster.
    return has_any and not is_unchanged(path, recorded_state(route) or routes[path].state)


def cluster_has_tables(connection: pyrqlite.Connection) -> bool:
    """Return whether a cluster has tables or views of a user."""
    from pyrqlite.admin._import.preflight import existing_tables

    replica = connection._session.database.replica
    stored = (
        None if replica is None else connection._run(replica.offline_schema(connection._session))
    )
    return bool((stored and filter_user_objects(stored.objects)) or existing_tables(connection))


def _record_state(path: str, route: FileRedirect) -> None:
    """Tell this process and the others of the run which state the file has."""
    state = state_of(path)
    routes[path] = route._replace(state=state)
    _write_marker(route, _STATE_RECORD.pack(*state))
    hold(path, state)


def _write_marker(route: FileRedirect, content: bytes) -> None:
    # It may be gone, or the program has become another user.
    with suppress(OSError), open(route.marker, "r+b") as marker:
        marker.write(content)


def was_refused(route: FileRedirect) -> bool:
    """Return whether a process of the run has got the error for a deleted file."""
    return _size_of(route.marker) > _STATE_RECORD.size


def leave_tombstone(path: str) -> None:
    """Tell the next run that the program has deleted its file."""
    with suppress(OSError), open(f"{path}-deleted", "w") as file:
        file.write("pyrqlite: a program has deleted its file, but the cluster has kept its data.\n")


def take_tombstone(path: str) -> bool:
    """Remove the tombstone, and return whether there was one."""
    with suppress(OSError):
        os.remove(f"{path}-deleted")
        return True
    return False


def hold(path: str, state: FileFingerprint) -> None:
    """Keep the inode of the file in use. Else Linux gives its number to the next file, which then looks the same.

    The descriptor is never closed: a daemon may have done that, and have another file under its number.
    """
    if state != NO_FILE and (path, state.inode) not in _held and sys.platform == "linux":
        _held.add((path, state.inode))
        with suppress(OSError):
            os.open(path, os.O_PATH)


def shell_quote(text: str) -> str:
    """Quote a path or a URL for a command that the user will copy. cmd.exe knows no single quotes."""
    quoted = shlex.quote(text)
    return f'"{text}"' if sys.platform == "win32" and quoted != text else quoted
