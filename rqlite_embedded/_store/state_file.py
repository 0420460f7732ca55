"""The lock file, which gives one server a database and tells other processes where to find it."""

import os
import tempfile
import threading
import time
from contextlib import suppress
from time import monotonic

from filelock import lock_descriptor

from rqlite_embedded._store.open_files import inode_of

_INDEX_STEP = 10_000
_FIRST_INDEX = 2
_INDEX_SIZE = 32  # bytes reserved for the index in the lock file; the address follows
_OPEN_TIMEOUT = 30.0  # seconds to wait while another process opens the database


class DatabaseInUse(RuntimeError):
    """Another server or handler already has this database open.

    Attributes:
        url: The address of the server that owns the database, or "" if it is unknown.
        password: The password for the user `process` if the owner shares the database with
            other processes, or "" otherwise.
    """

    def __init__(self, path: str, url: str = "", password: str = "") -> None:
        if not url:
            message = f"another process has {path} open and is not responding"
        elif password:
            message = (
                f"another process has {path} open: use pyrqlite.connect('file:{path}') to share it"
            )
        else:
            message = f"another process has {path} open: connect to {url}"

        super().__init__(message)
        self.url = url
        self.password = password


class StateFile:
    """A lock file that gives one server exclusive use of the database.

    The file also stores the emulated Raft log index. It records a range of indexes as reserved
    before they are used, so the index never decreases, even after a crash.
    """

    def __init__(self, path: str, *, is_durable: bool = True) -> None:
        self._is_durable = is_durable
        self._lock = threading.Lock()

        self._file = _lock(path)
        os.lseek(self._file, 0, os.SEEK_SET)
        text = os.read(self._file, _INDEX_SIZE).strip()
        self.index = int(text) if text.isdigit() else _FIRST_INDEX
        self._reserved = self.index

        self.write_address("")
        if _needs_replacement(self._file, path):
            self._replace(path)

    def _replace(self, path: str) -> None:
        """Put a private file at `path`. After a chmod, others could still have the old one open."""
        old = self._file
        try:
            self._file, name = tempfile.mkstemp(dir=os.path.dirname(path), prefix=".lock")
            try:
                lock_descriptor(self._file)
                self._reserve(self.index)
                if os.geteuid() == 0:  # as SQLite does, so that sudo does not shut the owner out
                    with suppress(OSError):
                        os.fchown(self._file, _owner_of_database(path), -1)
                os.replace(name, path)
            except BaseException:
                os.close(self._file)
                os.unlink(name)
                raise
        finally:
            os.close(old)

    def write_address(self, address: str) -> None:
        """Store the serving process's address, or "" if the database is not being served."""
        os.ftruncate(self._file, _INDEX_SIZE)
        os.lseek(self._file, _INDEX_SIZE, os.SEEK_SET)
        os.write(self._file, address.encode())

    def abandon(self) -> None:
        """Close a forked child's copy of the file descriptor.

        The file is not modified, and the parent process keeps the lock.
        """
        os.close(self._file)

    def next_index(self) -> int:
        """Increment the log index and return it."""
        with self._lock:
            self.index += 1
            if self.index > self._reserved:
                self._reserve(self.index + _INDEX_STEP)
            return self.index

    def close(self) -> None:
        """Store the current index and release the lock."""
        with self._lock:
            self.write_address("")
            self._is_durable = False  # the disk already has this index, or a higher one
            self._reserve(self.index)
            # Invalidate the descriptor, so a late write cannot reach a file that reuses it.
            file = self._file
            self._file = -1
        os.close(file)

    def _reserve(self, index: int) -> None:
        self._reserved = index
        os.lseek(self._file, 0, os.SEEK_SET)
        os.write(self._file, str(index).ljust(_INDEX_SIZE).encode())
        if self._is_durable:
            os.fsync(self._file)


def _lock(path: str) -> int:
    """Open and lock the file at `path`, and return its descriptor. Raises DatabaseInUse."""
    flags = os.O_RDWR | os.O_CREAT | getattr(os, "O_BINARY", 0)
    end = monotonic() + _OPEN_TIMEOUT
    database = path.removesuffix("-lock")

    while True:
        file = os.open(path, flags, 0o600)
        # The previous holder may have replaced the file since it was opened.
        if lock_descriptor(file, blocking=False) and os.fstat(file).st_ino == inode_of(path):
            return file

        os.lseek(file, _INDEX_SIZE, os.SEEK_SET)
        url, _, password = os.read(file, 1000).decode().partition(" ")
        os.close(file)

        inode = password.partition(".")[2]
        if url and inode in ("", str(inode_of(database))):
            raise DatabaseInUse(database, url, password)
        if monotonic() > end:
            raise DatabaseInUse(database)
        time.sleep(0.005)  # the holder is opening or closing the database, or leaving its path


def _needs_replacement(file: int, path: str) -> bool:
    """Return whether others could read a password in the file, or the database's owner could not."""
    if os.name == "nt":
        return False  # the folder's access list applies

    owners = {_owner_of_database(path)}
    if os.geteuid() != 0:
        owners.add(os.geteuid())

    status = os.fstat(file)
    return bool(status.st_mode & 0o077) or status.st_uid not in owners


def _owner_of_database(lock_path: str) -> int:
    try:
        return os.stat(lock_path.removesuffix("-lock")).st_uid
    except FileNotFoundError:  # a new database
        return os.geteuid()
