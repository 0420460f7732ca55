"""Pad `IN (?, ?, ...)` with its last value, so that lists of similar length share one text and one plan.

    rule                                              without it
    the padding repeats a value; it is not NULL       NOT IN would match no row
    the length keeps its four leading bits, which     SQLite could choose another index, and return rows
      are all that SQLite's query planner uses          in another order
    a list in an unnamed result column is kept        the column name would change
    the tree confirms what the pattern has found      a string or a comment could be taken for a list

Source of the planner's precision: `sqlite3LogEst` in https://www.sqlite.org/src/file/src/util.c
"""

from __future__ import annotations

import re

from pyrqlite._sql.statement import Statement, parse

MIN_PADDED_LENGTH = 16
_MAX_PARAMETERS = 8192  # well below SQLite's limit, which padding must not exceed
_MAX_REPEATED_SIZE = 1024  # of a string or blob
_LIST = re.compile(rf"[Ii][Nn]\s*\(\s*\?(?:,\s*+\?){{{MIN_PADDED_LENGTH - 1},}}+(?=\s*\))")


def pad_lists(sql: str, parameters: object) -> tuple[Statement, list[object]] | None:
    """Return an equivalent statement with padded lists, and its values; None if `sql` must run as it is.

    >>> statement, values = pad_lists(f"SELECT a FROM t WHERE a IN ({', '.join('?' * 32)})", [*range(32)])
    >>> statement.placeholders.count, values[30:]
    (35, [30, 31, 31, 31, 31])
    """
    if not isinstance(parameters, (tuple, list)) or len(parameters) < MIN_PADDED_LENGTH:
        return None
    if len(parameters) != sql.count("?") or (padded := _pad_text(sql)) is None:
        return None
    statement, insertions = padded
    values = [*parameters]
    for position, count in insertions:
        last = values[position - 1]
        if (
            isinstance(last, str | bytes | bytearray | memoryview)
            and len(last) > _MAX_REPEATED_SIZE
        ):
            return None
        values[position:position] = [last] * count
    return statement, values


def parse_padded(sql: str) -> Statement:
    """Parse `sql` for a caller that only inspects the statement. It may have more placeholders than `sql`."""
    padded = _pad_text(sql)
    return padded[0] if padded else parse(sql)


def _pad_text(sql: str) -> tuple[Statement, list[tuple[int, int]]] | None:
    """Return the padded statement, and the position and number of the values to insert, from left to right."""
    if not MIN_PADDED_LENGTH <= sql.count("?") <= _MAX_PARAMETERS:
        return None
    parts, insertions, start, position = list[str](), list[tuple[int, int]](), 0, 0
    for found in _LIST.finditer(sql):
        length = found[0].count("?")
        count = ~length % (1 << (length.bit_length() - 4))
        position += sql.count("?", start, found.end())
        # The list's own separator gives each length the same text.
        item = sql[sql.rindex(",", 0, found.end()) : found.end()]
        parts += sql[start : found.end()], item * count
        insertions.append((position, count))
        start, position = found.end(), position + count
    if not any(count for _, count in insertions):
        return None
    statement = parse(text := "".join(parts) + sql[start:])
    if statement.placeholders.count != text.count("?"):
        return None
    ends = {position + count for position, count in insertions}
    return (statement, insertions) if ends <= statement.paddable_lists else None
