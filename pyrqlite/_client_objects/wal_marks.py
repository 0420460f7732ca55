"""Keep the WAL of an attached file when another SQLite library in this process opens the file.

SQLite deletes the WAL when a connection closes and finds no locks on the file. Two libraries in one
process cannot see each other's POSIX locks, but both see Linux's open file description (OFD) locks.
The sandboxes that have a file attached share one *mark*, which holds those locks.

| rule                                              | without it                                  |
|---------------------------------------------------|---------------------------------------------|
| look for a WAL after each statement               | a later change to WAL mode would be missed  |
| unlock before the file is closed or changes mode  | the last rows would stay in the WAL         |
| but not while anything else has the file open     | its later commits would be lost             |
| close the descriptors after the last detachment   | that would release SQLite's POSIX locks     |
"""

import os
import struct
import sys
from contextlib import suppress
from weakref import WeakSet, WeakValueDictionary, finalize

from pyrqlite.errors import NotSupportedError

if sys.platform == "linux":
    import fcntl

_F_OFD_SETLK = 37  # builds of Python for an old glibc, such as conda's, lack the name
# The bytes that an open connection locks: https://www.sqlite.org/walformat.html#locks
_RANGES = {"": (0x40000002, 510), "-shm": (128, 1)}

# By process and path. A mark ends with the last sandbox that refers to it.
marks: WeakValueDictionary[tuple[int, str], Mark] = WeakValueDictionary()


class Mark:
    """The locks on one attached file, and the sandboxes that use it."""

    def __init__(self, path: str) -> None:
        self.users: WeakSet[object] = WeakSet()
        self._path = path
        self._owner = os.getpid()  # a forked child shares the locks
        self._is_locked = False
        self._descriptors: dict[int, int] = {}  # by inode, because SQLite may replace the -shm file
        finalize(self, _close, self._descriptors).atexit = False

    def lock(self) -> None:
        """Take the locks if the file is in WAL mode. Raise NotSupportedError if that fails."""
        # On Windows, locks belong to a handle.
        if self._is_locked or os.name == "nt" or not os.path.exists(f"{self._path}-shm"):
            return

        try:
            for suffix, span in _RANGES.items():
                inode = os.stat(self._path + suffix).st_ino
                if inode not in self._descriptors:
                    self._descriptors[inode] = os.open(self._path + suffix, os.O_RDONLY)
                _set_lock(self._descriptors[inode], span, is_locked=True)
        except FileNotFoundError, BlockingIOError:  # another process is deleting the WAL
            return
        except OSError as error:
            raise NotSupportedError(
                f"cannot attach {self._path} in WAL mode without Linux's OFD locks ({error}): "
                "use sqlite3 to set its journal_mode to DELETE"
            ) from None
        self._is_locked = True

    def unlock(self, user: object) -> None:
        """Let `user` delete the WAL, unless another sandbox or library has the file open."""
        if not self._is_locked or set(self.users) - {user} or os.getpid() != self._owner:
            return

        # Each library has one descriptor of the -shm file, and the mark has another.
        if count_descriptors(f"{self._path}-shm") <= 2:
            self._is_locked = False
            for descriptor in self._descriptors.values():
                _set_lock(descriptor, (0, 0), is_locked=False)


def count_descriptors(path: str) -> int:
    """Return how often this process has a file open. Always 0 on systems without /dev/fd."""
    count = 0
    with suppress(OSError):
        file = os.stat(path)
        for descriptor in os.listdir("/dev/fd"):
            with suppress(OSError):  # the descriptor may have been closed since the listing
                if os.path.samestat(file, os.fstat(int(descriptor))):
                    count += 1
    return count


def _set_lock(descriptor: int, span: tuple[int, int], *, is_locked: bool) -> None:
    """Take or release a read lock on a start and a length. The length 0 reaches to the end."""
    if sys.platform != "linux":
        raise OSError(f"this is {sys.platform}")
    kind = fcntl.F_RDLCK if is_locked else fcntl.F_UNLCK
    fcntl.fcntl(descriptor, _F_OFD_SETLK, struct.pack("hhqqi4x", kind, os.SEEK_SET, *span, 0))


def _close(descriptors: dict[int, int]) -> None:
    for descriptor in descriptors.values():
        os.close(descriptor)
