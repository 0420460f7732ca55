"""Parse an SQL file, once for all statements that differ only in their literal values.

>>> texts = [
...     b"INSERT INTO t VALUES (1, 'random()', NULL)",
...     b"INSERT INTO t VALUES (NULL, replace('a', 'b', char(10)), -2.5), (3, x'00', 4)",
...     b"DELETE FROM t WHERE a = 5",
...     b"DELETE FROM t WHERE a = 'x'",
... ]
>>> for step in digest([Command("seed.sql", 1, text) for text in texts]):
...     print(step.statement.text)
INSERT INTO t VALUES (NULL,1,NULL)
INSERT INTO t VALUES (NULL,1,NULL)
DELETE FROM t WHERE a = 5
DELETE FROM t WHERE a = 5
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from pyrqlite._sql.script_reader import Command
from pyrqlite._sql.statement import Statement, parse, parse_once
from pyrqlite.errors import Error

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
_ROWS = re.compile(rb"(?:\((?:1|null|,)++\),?)++")
# Up to 1,000 rows. A substitution in all rows at once would need many times their size in memory.
_BATCH = re.compile(rb"(?:(?:[^')]++|'[^']*+'|\)(?!\s*+,\s*+\())++(?:\)\s*+,)?){1,1000}+")
_CHANGE = re.compile(rb"\s*(?:UPDATE|DELETE)\s", re.IGNORECASE)
# An integer or string that is assigned or compared, or else text in which to look for neither.
_OPERAND = re.compile(
    rb"""(?<=[=<>])\s*(?:(?:'[^']*')++|-?\d++)(?!\s*\.|\w)"""
    rb"""|('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?\*/)""",
    re.DOTALL,
)


class Step(NamedTuple):
    """A command, and a statement that differs from it at most in its literal values."""

    command: Command
    statement: Statement  # empty for a dot command
    rows_at: int = 0  # the offset after VALUES in a *plain INSERT*, which has only literal values
    is_added: bool = False  # the driver has added the step to the file


def added_step(sql: str, beside: Step) -> Step:
    """Return a step for the driver's own SQL. Messages give it the line of `beside`."""
    command = beside.command._replace(text=sql.encode())
    return Step(command, parse_once(sql), is_added=True)


@dataclass
class _Model:
    """The statement that stands for similar ones. A row has NULL wherever one of theirs has."""

    text: bytes
    row: list[bytes]

    @cached_property
    def statement(self) -> Statement:
        if not self.row:
            return parse_once(self.text.decode())
        return parse_once((b"%s VALUES (%s)" % (self.text, b",".join(self.row))).decode())


def digest(commands: Sequence[Command]) -> list[Step]:
    """Parse commands. Steps share a statement only if no other kind of statement separates them."""
    found: list[tuple[_Model, int]] = []
    models: dict[tuple[bytes, int], _Model] = {}
    for command in commands:
        sql = command.text
        head = _HEAD.match(sql)
        rows = _plain_rows(sql, head.end()) if head else set()
        widths = {row.count(b",") + 1 for row in rows}

        if head and len(widths) == 1:
            key = (head[1], widths.pop())
            if key not in models:
                models[key] = _Model(head[1].rstrip(), [b"1"] * key[1])
            _copy_nulls(rows, models[key].row)
            found.append((models[key], head.end()))
        elif _CHANGE.match(sql) and _LARGE_DIGITS not in sql:
            key = (_OPERAND.sub(rb"\1", sql), 0)
            found.append((models.setdefault(key, _Model(sql, [])), 0))
        else:
            found.append((_Model(sql, []), 0))
            models = {}

    steps = []
    for command, (model, rows_at) in zip(commands, found, strict=True):
        try:
            statement = parse("") if command.is_dot_command else model.statement
        except Error as error:
            error.args = (f"{command.place}: {error}",)
            raise
        steps.append(Step(command, statement, rows_at))
    return steps


def _copy_nulls(rows: set[bytes], model: list[bytes]) -> None:
    for row in rows:
        if b"null" in row:
            for place, value in enumerate(row.split(b",")):
                if value == b"null":
                    model[place] = b"NULL"


def _plain_rows(sql: bytes, start: int) -> set[bytes]:
    """Return the distinct rows after `start` with 1 for each literal, or none for any other SQL."""
    rows: set[bytes] = set()
    while start < len(sql):
        batch = _BATCH.match(sql, start)
        if batch is None or _LARGE_DIGITS in batch[0]:
            return set()

        text = b"".join(_LITERAL.sub(b"1", batch[0]).lower().split())
        count = 1
        while count:
            text, count = _CALL.subn(b"1", text)

        if not _ROWS.fullmatch(text):
            return set()
        rows.update(text.rstrip(b",")[1:-1].split(b"),("))
        start = batch.end()
    return rows
