"""Checks whether a backup is complete.

If a node fails during a backup, it has already sent status 200. It ends the response normally, with an error
message after the data. So only the data shows that something is missing.
"""

from __future__ import annotations

from pyrqlite.errors import OperationalError

_MAGIC = b"SQLite format 3\x00"
_HEADER = 100


class SqliteCheck:
    """A SQLite file must be as long as its header says: `total` bytes, once that has arrived."""

    def __init__(self) -> None:
        self.total: int | None = None
        self._head = b""
        self._length = 0

    def feed(self, chunk: bytes) -> None:
        self._length += len(chunk)
        if len(self._head) < _HEADER:
            self._head += chunk[: _HEADER - len(self._head)]
            self.total = database_size(self._head)

    def problem(self) -> str | None:
        if self.total is None:
            return "it is not a SQLite file"
        if self._length < self.total:
            return f"it has {self._length:,} of {self.total:,} bytes"
        if self._length % page_size(self._head):
            return "it has unexpected trailing data"
        return None


def page_size(header: bytes) -> int:
    """Return the size of a SQLite file's pages, in bytes."""
    size = int.from_bytes(header[16:18], "big")
    return 65536 if size == 1 else size


def database_size(header: bytes) -> int | None:
    """Return the size of a SQLite file by its first 100 bytes, or None if they are not the start of one.

    Source: https://www.sqlite.org/fileformat.html#the_database_header
    """
    if len(header) < _HEADER or not header.startswith(_MAGIC):
        return None
    size = page_size(header)
    if size < 512 or size & (size - 1):
        return None
    return size * int.from_bytes(header[28:32], "big")


def is_sqlite(header: bytes) -> bool:
    """Return whether a node takes a file that begins with these bytes for a SQLite file."""
    return header.startswith(_MAGIC[:13])


def check_complete(check: SqliteCheck) -> None:
    """Raise OperationalError if the backup is not complete."""
    problem = check.problem()
    if problem is not None:
        raise OperationalError(
            f"the backup is not complete because the node or the network failed: {problem}; back "
            "up again"
        )
