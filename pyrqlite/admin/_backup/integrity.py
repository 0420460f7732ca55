"""Detect truncated backups.

A node that fails during a backup has already sent status 200. It appends an error message to the
data and ends the response normally, so the failure can only be detected from the content.
"""

from pyrqlite.errors import OperationalError

_MAGIC = b"SQLite format 3\x00"
_HEADER = 100


class SqliteCheck:
    """Checks a streamed SQLite file against the size declared in its header.

    `total` is the declared size in bytes, or None until a valid header has arrived. `head` is
    the header as it was received.
    """

    def __init__(self) -> None:
        self.total: int | None = None
        self.head = b""
        self._length = 0

    def feed(self, chunk: bytes) -> None:
        self._length += len(chunk)
        if len(self.head) < _HEADER:
            self.head += chunk[: _HEADER - len(self.head)]
            self.total = database_size(self.head)

    def problem(self) -> str | None:
        if self.total is None:
            return "it is not a SQLite file"
        if self._length < self.total:
            return f"it has {self._length:,} of {self.total:,} bytes"
        if self._length % page_size(self.head):
            return "it has unexpected trailing data"
        return None


def page_size(header: bytes) -> int:
    """Return the size of a SQLite file's pages, in bytes."""
    size = int.from_bytes(header[16:18], "big")
    return 65536 if size == 1 else size


def database_size(header: bytes) -> int | None:
    """Return the file size declared in a 100-byte SQLite header, or None if it is invalid.

    Source: https://www.sqlite.org/fileformat.html#the_database_header
    """
    if len(header) < _HEADER or not header.startswith(_MAGIC):
        return None

    size = page_size(header)
    is_power_of_two = size.bit_count() == 1
    if size < 512 or not is_power_of_two:
        return None

    page_count = int.from_bytes(header[28:32], "big")
    return size * page_count


def is_sqlite(header: bytes) -> bool:
    """Return whether rqlite would treat a file with this header as a SQLite database."""
    return header.startswith(_MAGIC[:13])


def check_complete(check: SqliteCheck) -> None:
    """Raise OperationalError if the backup is not complete."""
    problem = check.problem()
    if problem is not None:
        raise OperationalError(
            f"the backup is not complete because the node or the network failed: {problem}; back "
            "up again"
        )
