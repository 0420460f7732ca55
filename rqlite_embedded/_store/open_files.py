"""Notice that an open database was deleted, moved or replaced, and free its path for the next one."""

import os
import time
from contextlib import ExitStack, suppress

_SQLITE_READONLY_DBMOVED = 1032
_TICK_SECONDS = 2.0  # a second change within this time may leave a file's timestamp as it is


class DatabaseMoved(RuntimeError):
    """The path no longer leads to the open database, so a write would be lost."""

    extendedresult = _SQLITE_READONLY_DBMOVED

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} was moved, deleted or replaced while it was open")


def inode_of(path: str) -> int | None:
    """Return a file's inode number, or None if it is missing. No open file shares its number."""
    try:
        return os.stat(path).st_ino
    except FileNotFoundError, NotADirectoryError:
        return None


def was_deleted_as(descriptor: int, fingerprint: str) -> bool:
    """Return whether an open file has been deleted, with no other change since `fingerprint`."""
    status = os.fstat(descriptor)
    return not status.st_nlink and fingerprint.startswith(f"{_last_write(status)} ")


def _last_write(status: os.stat_result) -> str:
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


def follow_folder(path: str, resources: ExitStack) -> str:
    """Return a name for a file that, on Linux, stays valid when its folder is renamed.

    SQLite keeps writing to such a database, because its WAL has moved with it.
    """
    folder, name = os.path.split(path)
    if not (os.path.isdir("/proc/self/fd") and os.access(folder, os.R_OK)):
        return path

    descriptor = os.open(folder, os.O_RDONLY)
    resources.callback(os.close, descriptor)
    return f"/proc/self/fd/{descriptor}/{name}"


class OpenFiles:
    """The files of a database that has just been opened."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._inode = inode_of(path)
        # The lock file comes last, because the next server starts once that is gone.
        names = (f"{path}-wal", f"{path}-shm", f"{path}-lock")
        self._companions = {name: inode_of(name) for name in names}
        self.are_left = False

    @property
    def have_moved(self) -> bool:
        """Whether the path has stopped leading to the database."""
        with suppress(OSError):  # the process may have lost its access to the folder
            return self.are_left or inode_of(self._path) != self._inode
        return False

    @property
    def has_lost_lock(self) -> bool:
        """Whether the lock file has gone, as it has if the database was moved away and back."""
        name = f"{self._path}-lock"
        with suppress(OSError):
            return inode_of(name) != self._companions[name]
        return False

    def fingerprint(self) -> str:
        """Return the database's size and times as a text."""
        with suppress(OSError):
            status = os.stat(self._path)
            return f"{_last_write(status)} {status.st_ctime_ns}"
        return "missing"

    def seal(self) -> str:
        """Return a fingerprint that any later change makes outdated, or "" if there is none."""
        if self.have_moved:
            return ""

        with suppress(OSError):  # only the file's owner can set its time
            status = os.stat(self._path)
            if status.st_mtime < time.time() - _TICK_SECONDS:
                return self.fingerprint()

            # No later write can get a time that precedes the last one's.
            os.utime(self._path, ns=(status.st_atime_ns, status.st_mtime_ns - 1))
            if os.stat(self._path).st_mtime_ns < status.st_mtime_ns:
                return self.fingerprint()
        return ""

    def is_complete(self, fingerprint: str) -> bool:
        """Return whether the database has this fingerprint, and no WAL or journal to apply."""
        has_log = any(os.path.exists(f"{self._path}-{suffix}") for suffix in ("wal", "journal"))
        return not has_log and self.fingerprint() == fingerprint

    def leave_path(self) -> None:
        """Delete the files beside the path. SQLite would apply the old WAL to a new database."""
        self.are_left = True
        for name, inode in self._companions.items():
            with suppress(OSError):  # its folder may be gone
                if inode_of(name) == inode:
                    os.remove(name)
