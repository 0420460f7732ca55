"""Protect an attached file from another SQLite library in this process, such as `sqlite3`'s.

Two libraries in one process cannot see each other's POSIX locks, but both see Linux's open file
description (OFD) locks. The sandboxes that have a file attached share one *mark*, which holds those.

| rule                                              | without it                                  |
|---------------------------------------------------|---------------------------------------------|
| mark a WAL as open, after each statement          | the other library's close would delete it   |
| unlock before the file is closed or changes mode  | the last rows would stay in the WAL         |
| but not while anything else has the file open     | its later commits would be lost             |
| while one library writes, lock the writer's byte  | both would write, and lose a commit         |
| with threads, check a write before it is stored   | both could begin to write at the same time  |
| close the descriptors after the last detachment   | that would release SQLite's POSIX locks     |
| a forked child closes its copies                  | the locks could outlive the parent          |

That check fails if the other library has had the WAL open at any time during the statement. It then
still has a descriptor of the -shm file, or has closed one, which has released all POSIX locks.
"""

import os
import struct
import sys
import threading
from contextlib import suppress
from time import monotonic, sleep
from urllib.parse import unquote, urlsplit
from weakref import WeakSet, WeakValueDictionary

from pyrqlite.errors import NotSupportedError

if sys.platform == "linux":
    import fcntl

# Linux's numbers. Builds of Python for an old glibc, such as conda's, lack some of the names.
_POSIX_SET, _OFD_GET, _OFD_SET = 6, 36, 37
_READ, _WRITE, _UNLOCK = 0, 1, 2
_FLOCK = struct.Struct("hhqqi4x")
# The bytes that a connection and a writer lock: https://www.sqlite.org/walformat.html#locks
_OPEN_RANGES = {"": (0x40000002, 510), "-shm": (128, 1)}
_WRITE_BYTES = {"": 0x40000001, "-shm": 120}
_FREE_BYTES = 1000  # SQLite locks none of these in the -shm file
_HEADER_SIZE = 100  # its bytes that each commit and checkpoint changes
_OWN_DESCRIPTORS = 2  # of that file: one for all sandboxes, and one for the mark
_WRITER_SECONDS = 1.0
# If the WAL was empty, SQLite cannot write after the rollback until it has read the WAL again.
_SHARED = (
    "sqlite3 has had {} open during this statement, in a process with several threads: close that "
    "connection first, and attach the file again"
)

marks: WeakValueDictionary[str, Mark] = WeakValueDictionary()  # by path


class Mark:
    """The locks on one attached file. It ends with the last sandbox that refers to it."""

    # Held to share or give up any mark. Otherwise a thread could adopt one that is being closed.
    sharing = threading.RLock()

    def __init__(self, path: str) -> None:
        self.users: WeakSet[object] = WeakSet()
        self.is_locked = False
        self._path = path
        self._descriptors: dict[int, int] = {}  # by inode, because SQLite may replace the -shm file
        self._shm = -1  # the descriptor of the -shm file, once it is locked
        self._mutex = threading.RLock()
        self._running: set[int] = set()  # the `id()` of each user that is in a statement
        self._blocker: tuple[int, int, int] | None = None  # a user's `id()`, a descriptor, a byte
        self._headers: dict[int, bytes] = {}  # as each unchecked statement has found the -shm file

    def lock(self) -> None:
        """Mark the file as open if it is in WAL mode. Raise NotSupportedError if that fails."""
        # On Windows, locks belong to a handle.
        if self.is_locked or os.name == "nt" or not os.path.exists(f"{self._path}-shm"):
            return

        try:
            for suffix, span in _OPEN_RANGES.items():
                _control(self._descriptor(suffix), _OFD_SET, _READ, *span)
        except FileNotFoundError, BlockingIOError:  # another process is deleting the WAL
            return
        except OSError as error:
            raise NotSupportedError(
                f"cannot attach {self._path} in WAL mode without Linux's OFD locks ({error}): "
                "use sqlite3 to set its journal_mode to DELETE"
            ) from None
        self._shm = self._descriptor("-shm")
        self.is_locked = True

    def unlock(self, user: object) -> None:
        """Let `user` delete the WAL, unless another sandbox or library has the file open."""
        self.after_statement(user, is_writing=False)
        is_last = self.is_locked and not set(self.users) - {user}
        if is_last and count_descriptors(f"{self._path}-shm") <= _OWN_DESCRIPTORS:
            self.is_locked = False
            for descriptor in self._descriptors.values():
                _control(descriptor, _OFD_SET, _UNLOCK, 0, 0)

    def before_statement(self, user: object, *, is_writing: bool) -> bool:
        """If the other library is writing, keep the statement from writing too.

        Return whether the statement must store nothing before it has passed `check`.
        """
        with self._mutex:
            if not self._running and not self._blocker:
                self._block_writers(user)
            self._running.add(id(user))

        if is_writing or not self.is_locked or not _has_threads():
            return False
        _control(self._shm, _POSIX_SET, _READ, _byte_of_thread())
        self._headers[id(user)] = os.pread(self._shm, _HEADER_SIZE, 0)
        return True

    def check(self, user: object, *, is_writing: bool) -> None:
        """Raise NotSupportedError if the other library may have got in the statement's way."""
        header = self._headers.pop(id(user), None)
        if header is None:
            return

        with self._mutex:
            if is_writing and not self._blocker:
                self._block_writers(user)
        try:
            if is_writing or header != os.pread(self._shm, _HEADER_SIZE, 0):
                self.refuse_if_shared()
                if _control(self._shm, _OFD_GET, _WRITE, _byte_of_thread()) != os.getpid():
                    raise NotSupportedError(_SHARED.format(self._path))
        except NotSupportedError:
            if is_writing and header != os.pread(self._shm, _HEADER_SIZE, 0):
                self._wait_for_writer(user)
            raise
        finally:
            _control(self._shm, _POSIX_SET, _UNLOCK, _byte_of_thread())

    def _wait_for_writer(self, user: object) -> None:
        """Let the other library finish. A rollback from an old snapshot would damage its commit."""
        byte = _WRITE_BYTES["-shm"]
        deadline = monotonic() + _WRITER_SECONDS
        while monotonic() < deadline:
            with self._mutex, suppress(BlockingIOError):
                _control(self._shm, _OFD_SET, _READ, byte)
                self._blocker = self._blocker or (id(user), self._shm, byte)
                if _control(self._shm, _OFD_GET, _WRITE, byte) != os.getpid():
                    return
            sleep(0.001)

    def refuse_if_shared(self) -> None:
        """Raise NotSupportedError if the other library has the WAL open."""
        if count_descriptors(f"{self._path}-shm") > _OWN_DESCRIPTORS:
            raise NotSupportedError(_SHARED.format(self._path))

    def after_statement(self, user: object, *, is_writing: bool) -> None:
        """Keep the other library from writing for as long as `user` is."""
        self._headers.pop(id(user), None)
        with self._mutex:
            self._running.discard(id(user))
            if is_writing and not self._blocker:
                self._block_writers(user)
            elif not is_writing and self._blocker and self._blocker[0] == id(user):
                _control(self._blocker[1], _OFD_SET, _UNLOCK, self._blocker[2])
                self._blocker = None

    def _block_writers(self, user: object) -> None:
        """If this process is writing, weaken its lock, so that an OFD lock can join it."""
        suffix = "-shm" if self.is_locked else ""
        byte = _WRITE_BYTES[suffix]
        with suppress(OSError):  # the file is gone, or the system lacks these locks
            descriptor = self._descriptor(suffix)
            is_held = _control(descriptor, _OFD_GET, _WRITE, byte) == os.getpid()
            if is_held:
                _control(descriptor, _POSIX_SET, _READ, byte)

            # Without a WAL, the end of any read releases the writer's lock, but not its journal.
            if is_held or count_descriptors(f"{self._path}-journal"):
                _control(descriptor, _OFD_SET, _READ, byte)
                self._blocker = (id(user), descriptor, byte)

    def _descriptor(self, suffix: str) -> int:
        if sys.platform != "linux":
            raise OSError(f"this is {sys.platform}")
        inode = os.stat(self._path + suffix).st_ino
        with self._mutex:
            if inode not in self._descriptors:
                self._descriptors[inode] = os.open(self._path + suffix, os.O_RDONLY)
            return self._descriptors[inode]

    def close(self) -> None:
        self._mutex = threading.RLock()  # another thread may have held it at a fork
        self._blocker = None
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    __del__ = close


def _control(descriptor: int, command: int, kind: int, start: int, length: int = 1) -> int:
    """Run a lock command, and return the holder that it finds. The length 0 reaches to the end."""
    assert sys.platform == "linux"
    reply = fcntl.fcntl(descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
    return int(_FLOCK.unpack(reply)[-1])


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


def path_of(name: str) -> str:
    """Return the real path that a file name or `file:` URI refers to."""
    return os.path.realpath(unquote(urlsplit(name).path) if name.startswith("file:") else name)


def _byte_of_thread() -> int:
    return _FREE_BYTES + threading.get_native_id()


def _has_threads() -> bool:
    """Return whether there is another thread that is not the driver's own."""
    others = set(threading.enumerate()) - {threading.current_thread()}
    return any(not thread.name.startswith("pyrqlite") for thread in others)


def _after_fork() -> None:
    Mark.sharing = threading.RLock()
    while marks:
        marks.popitem()[1].close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
