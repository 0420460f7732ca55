"""Refuse a large file that is not SQLite's SQL, before reading it takes much time or memory.

A file is examined as a whole before it runs, and the driver's parser needs about 100 times a
statement's size. A small file simply runs up to its error. In a larger one, SQLite's parser checks:

| the statements that           | as in                                          |
|-------------------------------|------------------------------------------------|
| come first                    | a dump of another kind of database             |
| begin with no keyword         | CSV with semicolons, or the rows after COPY    |
| are long, at their beginning  | CSV with commas, or a string that is not closed |
"""

import re

from pyrqlite._sql.statement_text import syntax_error
from pyrqlite.errors import InvalidStatementError, ProgrammingError

LONG_BYTES = 50_000
MAX_STATEMENT_BYTES = 250_000_000

_KEYWORD = re.compile(
    rb"(?i)(?:INSERT|ALTER|ANALYZE|ATTACH|BEGIN|COMMIT|CREATE|DELETE|DETACH|DROP|END|EXPLAIN|PRAGMA"
    rb"|REINDEX|RELEASE|REPLACE|ROLLBACK|SAVEPOINT|SELECT|UPDATE|VACUUM|VALUES|WITH)\b"
)
_PACKED_FORMATS = {
    "gzip": rb"\x1f\x8b",
    "zip": rb"PK\x03\x04",
    "bzip2": rb"BZh[1-9]1AY&SY",
    "xz": rb"\xfd7zXZ\0",
    "lzma": rb"\x5d\0\0",
    "Zstandard": rb"\x28\xb5\x2f\xfd",
    "LZ4": rb"\x04\x22\x4d\x18",
    "7z": rb"7z\xbc\xaf\x27\x1c",
    "RAR": rb"Rar!\x1a\x07",
    "compress (.Z)": rb"\x1f\x9d",
    "tar": rb"(?s).{256}\0ustar",
}


def refuse_other_format(source: str, head: bytes) -> None:
    """Raise ProgrammingError if a file begins like a database, an archive or a compressed file."""
    if head.startswith(b"SQLite format 3\0"):
        raise ProgrammingError(f"{source} is a SQLite file, not SQL: use `pyrqlite load`")

    if name := packed_format(head):
        raise ProgrammingError(
            f"{source} is in the {name} format: unpack it first. Only gzip is unpacked, and "
            "only by `pyrqlite load`"
        )


def packed_format(head: bytes) -> str | None:
    """Return the name of the archive or compression format with which a file begins."""
    for name, signature in _PACKED_FORMATS.items():
        if re.match(signature, head):
            return name
    return None


def refuse_invalid(place: str, sql: bytes) -> None:
    """Raise InvalidStatementError if SQLite finds a syntax error in a statement."""
    if problem := syntax_error(sql.decode()):
        raise _invalid(place, problem)


def _invalid(place: str, problem: str) -> InvalidStatementError:
    return InvalidStatementError(
        f"{place}: {problem}. The file may be truncated, have an unclosed quote, or be in another "
        "format than SQLite's SQL. For CSV, use `.import` in `pyrqlite shell`"
    )


class SyntaxWatch:
    """Follows a file's statements, and raises an error once much text has followed a wrong one."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._is_first = True
        self._error: InvalidStatementError | None = None
        self._size = 0  # of the statements since the error

    def add(self, line: int, sql: bytes) -> None:
        """Examine a complete statement."""
        if self._error is None and (self._is_first or not _KEYWORD.match(sql)):
            self._examine(line, sql)
        self._is_first = False

        if self._error is not None:
            self._size += len(sql) + 1
            if self._size > LONG_BYTES:
                raise self._error

    def add_long(self, line: int, sql: bytes) -> None:
        """Examine a statement that has just become longer than `LONG_BYTES`."""
        if self._error is None:
            self._examine(line, sql)
        if self._error is not None:
            raise self._error

    def _examine(self, line: int, sql: bytes) -> None:
        start = sql[:LONG_BYTES].decode(errors="replace")
        if problem := syntax_error(start, is_cut=len(sql) > LONG_BYTES):
            self._error = _invalid(f"{self._source}, line {line}", problem)
