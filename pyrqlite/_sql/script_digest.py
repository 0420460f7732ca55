"""Reduce an SQL file to the statements that differ in more than their literal values.

>>> digest = ScriptDigest()
>>> digest.add(b"INSERT INTO t VALUES (1, 'random()', NULL);")
>>> digest.add(b"INSERT INTO t VALUES (NULL, replace('a', 'b', char(10)), -2.5), (3, x'00', 4);")
>>> digest.add(b"DELETE FROM t WHERE a = 5;")
>>> digest.add(b"DELETE FROM t WHERE a = 'x';")
>>> digest.texts()
['INSERT INTO t VALUES (NULL,1,NULL)', 'DELETE FROM t WHERE a = 5;']
"""

from __future__ import annotations

import re

from pyrqlite._sql.statement import Statement

_NAME = rb"""(?:(?:"[^"]*")++|(?:'[^']*')++|`[^`]*`|\[[^\]]*\]|\w+)"""
_HEAD = re.compile(
    rb"\s*((?:INSERT(?:\s+OR\s+\w+)?|REPLACE)\s+INTO\s+%s\s*(?:\((?:%s|[\s,])*+\))?)\s*VALUES"
    % (_NAME, _NAME),
    re.IGNORECASE,
)
# A number that starts with these digits may be near the largest key, so its value matters.
_LARGE_DIGITS = b"922337203"
_LITERAL = re.compile(rb"[xX]?(?:'[^']*')++|-?\d[\d.]*+(?:[eE][-+]?\d+)?")
# Dumps write line breaks with these functions.
_CALL = re.compile(rb"(?:replace|char|unistr)\([1,]+\)")
_ROWS = re.compile(rb"(?:\((?:1|null|,)++\),?)++;?")
# Up to 1,000 rows. A substitution in all rows at once would need many times their size in memory.
_BATCH = re.compile(rb"(?:(?:[^')]++|'[^']*+'|\)(?!\s*+,\s*+\())++(?:\)\s*+,)?){1,1000}+")
_CHANGE = re.compile(rb"\s*(?:UPDATE|DELETE)\s", re.IGNORECASE)
# An integer or string that is assigned or compared, or else text in which to look for neither.
_OPERAND = re.compile(
    rb"""(?<=[=<>])\s*(?:(?:'[^']*')++|-?\d++)(?!\s*\.|\w)"""
    rb"""|('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?\*/)""",
    re.DOTALL,
)


class ScriptDigest:
    """Collects a file's statements in order. A run of plain INSERTs becomes one row."""

    def __init__(self) -> None:
        # Each item is a statement, or the start of an INSERT with its values.
        self._items: list[tuple[bytes, list[bytes]]] = []
        self._rows: dict[tuple[bytes, int], list[bytes]] = {}  # since the last other statement
        self._changes: set[bytes] = set()  # likewise, UPDATEs and DELETEs without their operands

    def add(self, sql: bytes) -> None:
        """Add a statement."""
        head = _HEAD.match(sql)
        if head is None and _CHANGE.match(sql) and _LARGE_DIGITS not in sql:
            shape = _OPERAND.sub(rb"\1", sql.strip())
            if shape not in self._changes:
                self._changes.add(shape)
                self._items.append((sql, []))
            return

        rows = _plain_rows(sql, head.end()) if head else None
        if head is None or rows is None:
            self._items.append((sql, []))
            self._rows = {}
            self._changes = set()
            return

        for row in rows:
            key = (head[1], row.count(b",") + 1)
            if key not in self._rows:
                self._rows[key] = [b"1"] * key[1]
                self._items.append((head[1].rstrip(), self._rows[key]))
            if b"null" in row:
                for place, value in enumerate(row.split(b",")):
                    if value == b"null":
                        self._rows[key][place] = b"NULL"

    def texts(self) -> list[str]:
        """Return the statements. A merged row has NULL wherever one of its rows has."""
        return [
            (b"%s VALUES (%s)" % (sql, b",".join(values)) if values else sql).decode()
            for sql, values in self._items
        ]


def _plain_rows(sql: bytes, start: int) -> set[bytes] | None:
    """Return the distinct rows after `start` with 1 for each literal, or None for any other SQL."""
    rows: set[bytes] = set()
    while start < len(sql):
        batch = _BATCH.match(sql, start)
        if batch is None or _LARGE_DIGITS in batch[0]:
            return None

        text = b"".join(_LITERAL.sub(b"1", batch[0]).lower().split())
        count = 1
        while count:
            text, count = _CALL.subn(b"1", text)

        if not _ROWS.fullmatch(text):
            return None
        rows.update(text.rstrip(b",;")[1:-1].split(b"),("))
        start = batch.end()
    return rows or None


def beginning(statement: Statement) -> str:
    """Return the start of a digest's statement for a message, without any replaced values."""
    return "".join(statement.text.partition(" VALUES (")[:2])[:200]
