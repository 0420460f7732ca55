"""Keep the WAL of a database when another SQLite library in this process opens its file.

SQLite deletes the WAL when a connection closes and finds no locks on the file. POSIX locks cannot
prevent that within one process. Linux's open file description (OFD) locks can, so the database is
marked as open with those. The libraries still cannot see each other's transactions, so their
transactions must not overlap.

| rule                                              | without it                                 |
|---------------------------------------------------|--------------------------------------------|
| unlock before the last connection closes          | the last rows would stay in the WAL        |
| but not while another library has the file open   | that library's later commits would be lost |
| close the descriptors after the last connection   | that would release SQLite's POSIX locks    |
"""

import os
import struct
import sys
import weakref
from contextlib import suppress
from typing import Any

from rqlite_embedded._store.database import EmbeddedDatabase

_F_OFD_SETLK = 37  # builds of Python for an old glibc, such as conda's, lack the name
# The bytes that an open connection locks: https://www.sqlite.org/walformat.html#locks
_SHARED_RANGE = (0x40000002, 510)
_SHM_RANGE = (128, 1)


class MarkedDatabase(EmbeddedDatabase):
    """An `EmbeddedDatabase` that other libraries in this process see as open, on Linux."""

    def __init__(self, path: str | None, **settings: Any) -> None:
        super().__init__(path, **settings)

        self._marks: list[int] = []
        self._unlock = weakref.finalize(self, _unlock, self._marks, os.getpid())  # also at exit
        if path is not None and sys.platform == "linux":
            with suppress(OSError):  # some sandboxes and file systems lack these locks
                for name, span in ((self.path, _SHARED_RANGE), (f"{self.path}-shm", _SHM_RANGE)):
                    self._marks.append(os.open(name, os.O_RDONLY))
                    _set_lock(self._marks[-1], span, is_locked=True)

    def leave_to_parent(self) -> None:
        """Close a forked child's copies of the lock file and the marks."""
        super().leave_to_parent()
        self._close_marks()

    def close(self, timeout: float = -1) -> None:
        """Close the database, waiting up to `timeout` seconds for a running write."""
        self._unlock()
        super().close(timeout)
        if self.writer.inspect(lambda session: session.is_closed, default=False):
            self._close_marks()

    def _close_marks(self) -> None:
        while self._marks:
            os.close(self._marks.pop())


def _unlock(marks: list[int], owner: int) -> None:
    """Let the last connection delete the WAL, unless another library is still using it."""
    if not marks or os.getpid() != owner:
        return

    with suppress(OSError):  # the locks end with their descriptors anyway
        # Each library has one descriptor of the -shm file, and the mark has another.
        if _count_descriptors(os.fstat(marks[-1])) <= 2:
            for descriptor in marks:
                _set_lock(descriptor, (0, 0), is_locked=False)


def _count_descriptors(file: os.stat_result) -> int:
    count = 0
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # it has been closed since
            if os.path.samestat(os.fstat(int(name)), file):
                count += 1
    return count


def _set_lock(descriptor: int, span: tuple[int, int], *, is_locked: bool) -> None:
    """Take or release a read lock on a start and a length. The length 0 reaches to the end."""
    import fcntl  # Windows lacks this module

    kind = fcntl.F_RDLCK if is_locked else fcntl.F_UNLCK
    fcntl.fcntl(descriptor, _F_OFD_SETLK, struct.pack("hhqqi4x", kind, os.SEEK_SET, *span, 0))
