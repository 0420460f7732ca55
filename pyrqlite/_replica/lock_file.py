"""Coordinate the processes that share a replica, through a small file beside it.

Only the holder of its lock updates the replica. The file also records the last poll and the last write on this
machine. Without it each process would poll and download by itself, and could not tell that another has written.
"""

from __future__ import annotations

import mmap
import os
import struct
import time
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple

from pyrqlite._fork_safety import with_lock
from pyrqlite.errors import InterfaceError

SUFFIX = "-pyrqlite-lock"
_FORMAT = struct.Struct("<5d?8s")
# After the progress comes a mark, which each write changes. It is random, so writers need no lock.
_MARK_BYTES = 8
# Never shorten the file: the system kills a process that reads its mapping of an empty one.
_SIZE = _FORMAT.size + _MARK_BYTES
MARK = slice(_FORMAT.size, _SIZE)
# Processes that disagree by more about the beginning of monotonic() do not have the same clock.
_SAME_CLOCK_SECONDS = 0.05


class SyncProgress(NamedTuple):
    """What the processes of a machine have done for a replica. Times are by monotonic()."""

    # The start of the last finished poll, and of the last one at the level linearizable.
    polled_at: float = -inf
    confirmed_at: float = -inf
    # The end of the last attempt to download, and the seconds to pause after it.
    downloaded_at: float = -inf
    backoff: float = 0.0
    # No poll can bring the replica up to date.
    needs_download: bool = False
    # The mark of the last write before the poll of `confirmed_at`.
    polled_mark: bytes = bytes(_MARK_BYTES)


def open_private(path: str, flags: int = 0) -> int:
    """Open or create a file that only this user may read. Raises OSError, also if it belongs to another user."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | flags, 0o600)
    try:
        make_private(path)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def make_private(path: str) -> None:
    """Let only the owner use a file. Raises PermissionError if that is another user."""
    status = os.lstat(path)
    if status.st_uid != os.geteuid():
        raise PermissionError(f"{path} belongs to another user")
    if status.st_mode & 0o077:
        os.chmod(path, 0o600)


class LockFile:
    """The lock of a replica, and its `SyncProgress`. The system frees the lock if a process is killed."""

    _lock: Any

    def __init__(self, replica: str) -> None:
        self._path = replica + SUFFIX
        self._descriptor: int | None = None
        # A child that kept the descriptor would keep the lock of a parent that is killed.
        with_lock(self, LockFile._close)

    def try_lock(self) -> bool:
        """Take the lock, unless another has it. Return whether that was possible. Raises OSError."""
        import fcntl

        # It is opened each time, since somebody may have deleted it.
        self._descriptor = open_private(self._path)
        try:
            if os.fstat(self._descriptor).st_size not in (0, _SIZE):
                raise InterfaceError(f"{self._path} is not the lock of a replica: move it away")
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not os.fstat(self._descriptor).st_size:
                # Allocate the block now: on a full disk, touching a mapped hole raises SIGBUS.
                os.pwrite(self._descriptor, bytes(_SIZE), 0)
        except BaseException as error:
            self._close()
            if isinstance(error, BlockingIOError):
                return False
            raise
        return True

    def unlock(self) -> None:
        """Release the lock."""
        import fcntl

        if self._descriptor is not None:
            # A child that was forked without Python's hooks still has the descriptor.
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)
        self._close()

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def read(self) -> SyncProgress:
        """Return the progress. That needs no lock. What was written before the machine started does not count."""
        with suppress(OSError, struct.error), open(self._path, "rb", buffering=0) as file:
            epoch, *fields = _FORMAT.unpack(file.read(_FORMAT.size))
            if abs(epoch - clock_epoch()) < _SAME_CLOCK_SECONDS:
                return SyncProgress(*fields)
        return SyncProgress()

    def write(self, **changes: Any) -> SyncProgress:
        """Change the progress, and return it. The caller has the lock. Raises OSError."""
        assert self._descriptor is not None
        progress = self.read()._replace(**changes)
        os.pwrite(self._descriptor, _FORMAT.pack(clock_epoch(), *progress), 0)
        return progress


def mark_write(replica: str) -> None:
    """Tell the other processes that this one has written. Without a lock file, none of them has a replica."""
    with suppress(OSError):
        descriptor = os.open(replica + SUFFIX, os.O_WRONLY | os.O_NOFOLLOW)
        try:
            if os.fstat(descriptor).st_size == _SIZE:
                os.pwrite(descriptor, os.urandom(_MARK_BYTES), _FORMAT.size)
        finally:
            os.close(descriptor)


class WriteMark:
    """The mark of the last write on this machine. Each read looks at `memory[MARK]`, which takes no system call."""

    def __init__(self, replica: str) -> None:
        self._replica = replica
        self.unmap()

    def unmap(self) -> None:
        """Drop the mapping. It is not closed, since another thread may be reading it."""
        self.memory: mmap.mmap | bytearray = bytearray(_SIZE)
        self._mapped: os.stat_result | None = None

    def refresh(self) -> bytes:
        """Map the lock file, again if it was deleted and made anew, and return the mark. Raises OSError."""
        path = self._replica + SUFFIX
        with suppress(FileNotFoundError):  # the next poll makes it
            if (mapped := self._mapped) is None or not os.path.samestat(mapped, os.stat(path)):
                descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
                try:
                    if (status := os.fstat(descriptor)).st_size == _SIZE:
                        self.memory, self._mapped = mmap.mmap(descriptor, _SIZE), status
                finally:
                    os.close(descriptor)
        return bytes(self.memory[MARK])

    def change(self) -> None:
        """Tell the other processes of a write, also those that still have a deleted lock file mapped."""
        self.memory[MARK] = os.urandom(_MARK_BYTES)
        mark_write(self._replica)


def slept_since(epoch: float) -> float:
    """Return the seconds that monotonic() has not counted since `clock_epoch` returned this."""
    seconds = clock_epoch() - epoch
    return seconds if seconds >= _SAME_CLOCK_SECONDS else 0.0


def clock_epoch() -> float:
    """Return when monotonic() began, in seconds since 1970. That moves on while the machine sleeps."""
    # The thread may be stopped between the two clocks.
    return max(time.time() - time.monotonic() for _ in range(3))
