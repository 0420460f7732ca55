"""Checks whether a backup, or a file of SQL to load, is complete.

If a node fails during a backup, it has already sent status 200. It ends the response normally, with an error
message after the data. So only the data shows that something is missing. A file of SQL that was cut would leave a
transaction open on every node.
"""

from __future__ import annotations

import codecs
import mmap
import re
import sqlite3
import zlib
from typing import BinaryIO, Protocol

from pyrqlite.errors import OperationalError, ProgrammingError

_MAGIC = b"SQLite format 3\x00"
_HEADER = 100
_DUMP_END = b"COMMIT;\n"
_MIB = 1 << 20
_STRINGS = rb"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|\Z)"""
# Matches up to the next semicolon outside of strings and comments, or up to a string that is never closed. SQLite
# allows a comment that is never closed. The number of repetitions is limited, since the matcher remembers each.
_PARTS = re.compile(rb"""(?:[^;'"`\[/-]+|%s|[/-]){0,1000}(;)?""" % _STRINGS, re.DOTALL)
_LEAD = re.compile(
    rb"""(?:\s|--[^\n]*\n|/\*.*?(?:\*/|\Z)|\xef\xbb\xbf)*(\w+(?:\s+\w+){0,2})?""", re.DOTALL
)
_TRIGGER = re.compile(rb"CREATE(\s+TEMP|\s+TEMPORARY)?\s+TRIGGER", re.IGNORECASE)


class Check(Protocol):
    """Checks a backup as it arrives. `total` is its size in bytes, if that is known."""

    total: int | None

    def feed(self, piece: bytes) -> None:
        """Take the next bytes."""

    def problem(self) -> str | None:
        """Return what is wrong with the backup, or None if it is complete."""


class SqliteCheck:
    """A SQLite file must be as long as its header says."""

    def __init__(self) -> None:
        self.total: int | None = None
        self._head = b""
        self._length = 0

    def feed(self, piece: bytes) -> None:
        self._length += len(piece)
        if len(self._head) < _HEADER:
            self._head += piece[: _HEADER - len(self._head)]
            self.total = database_size(self._head)

    def problem(self) -> str | None:
        if self.total is None:
            return "it is not a SQLite file"
        if self._length < self.total:
            return f"it has {self._length:,} of {self.total:,} bytes"
        if self._length % page_size(self._head):
            return "there is more data after its end"
        return None


class DumpCheck:
    """A dump as SQL must end with COMMIT."""

    total: int | None = None

    def __init__(self) -> None:
        self._tail = b""

    def feed(self, piece: bytes) -> None:
        self._tail = (self._tail + piece)[-len(_DUMP_END) :]

    def problem(self) -> str | None:
        return None if self._tail == _DUMP_END else "its last line is not COMMIT"


class GzipCheck:
    """A compressed backup must be complete gzip data, and complete inside."""

    total: int | None = None

    def __init__(self, inner: Check) -> None:
        self._inner = inner
        self._unpacker = zlib.decompressobj(wbits=31)
        self._damage: str | None = None

    def feed(self, piece: bytes) -> None:
        if self._damage is not None:
            return
        if self._unpacker.eof:
            self._damage = "there is more data after its end"
            return
        try:
            unpacked = piece
            while (piece or len(unpacked) == _MIB) and not self._unpacker.eof:
                unpacked = self._unpacker.decompress(piece, _MIB)
                self._inner.feed(unpacked)
                piece = self._unpacker.unconsumed_tail
        except zlib.error as error:
            self._damage = f"it cannot be decompressed ({error})"
        if self._unpacker.unused_data:
            self._damage = "there is more data after its end"

    def problem(self) -> str | None:
        if self._damage is None and not self._unpacker.eof:
            return "the end of the compressed stream is missing"
        return self._damage or self._inner.problem()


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


def check_complete(check: Check) -> None:
    """Raise OperationalError if the backup is not complete."""
    problem = check.problem()
    if problem is not None:
        raise OperationalError(
            f"the backup is not complete, since the node or the network failed: {problem}; back up again"
        )


def check_script(file: BinaryIO, name: str) -> bool:
    """Return whether all SQL in this file is one transaction. Raise ProgrammingError if the SQL is not complete.

    `file` must be a real file, and not empty.
    """
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
        if text.find(b"\0") >= 0:
            raise ProgrammingError(f"{name} is neither an SQLite file nor SQL: it has a zero byte")
        _check_encoding(text, name)
        return _check_statements(text, name)


def _check_encoding(text: mmap.mmap, name: str) -> None:
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        for start in range(0, len(text), _MIB):
            decoder.decode(text[start : start + _MIB])
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise ProgrammingError(
            f"{name} is neither an SQLite file nor SQL in UTF-8: {error.reason}"
        ) from None


def _check_statements(text: mmap.mmap, name: str) -> bool:
    position, transactions, is_outside = 0, 0, False
    opened_by = ""
    while position < len(text):
        (verb, *words), position = _statement(text, position, name)
        if opened_by:
            is_rollback = verb == "ROLLBACK" and "TO" not in words
            is_release = verb == "RELEASE" and opened_by == "SAVEPOINT"
            if verb in ("COMMIT", "END") or is_rollback or is_release:
                opened_by = ""
        elif verb in ("BEGIN", "SAVEPOINT"):
            opened_by, transactions = verb, transactions + 1
        elif verb not in ("", "PRAGMA"):
            is_outside = True
    if opened_by:
        raise ProgrammingError(
            f"{name} begins a transaction and does not end it, perhaps because the file was cut. The transaction "
            "would stay open on every node, so nothing was sent."
        )
    return transactions == 1 and not is_outside


def _statement(text: mmap.mmap, start: int, name: str) -> tuple[list[str], int]:
    """Return the first words of the statement that starts here, in upper case, and the position after it."""
    end = _part_end(text, start, name)
    lead = _LEAD.match(text, start, end)
    if lead is None or lead[1] is None:
        return [""], end
    if _TRIGGER.match(lead[1]):
        while end < len(text) and not sqlite3.complete_statement(text[start:end].decode()):
            end = _part_end(text, end, name)
    return lead[1].decode().upper().split(), end


def _part_end(text: mmap.mmap, start: int, name: str) -> int:
    """Return the position after the next semicolon, or the end of the text."""
    end = start
    while end < len(text):
        parts = _PARTS.match(text, end)
        assert parts is not None
        if parts.end() == end:
            opening = text[end : end + 20].decode(errors="replace")
            raise ProgrammingError(
                f"{name} is not complete: what begins at byte {end} never ends: {opening!r}; nothing was sent"
            )
        end = parts.end()
        if parts.group(1) is not None:
            break
    return end
