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

A run of commands whose statements have all occurred before is *folded*: only its last command has a
step, and the others are stored in the step before it. So a dump has about two steps for each table.
"""

import pickle
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyrqlite._sql.statement import Statement, parse, parse_once
from pyrqlite.admin._sql_files.early_refusal import LONG_BYTES, refuse_invalid
from pyrqlite.admin._sql_files.script_reader import Command
from pyrqlite.errors import Error

_NAME = rb"""(?:(?:"[^"]*")++|(?:'[^']*')++|`[^`]*`|\[[^\]]*\]|[\w\x80-\xff]+)"""
_HEAD = re.compile(
    rb"\s*((?:INSERT(?:\s+OR\s+\w+)?|REPLACE)\s+INTO\s+(?:%s\.)?%s\s*(?:\((?:%s|[\s,])*+\))?)"
    rb"\s*VALUES" % (_NAME, _NAME, _NAME),
    re.IGNORECASE,
)
# A number that starts with these digits may be near the largest key, so its value matters.
_LARGE_DIGITS = b"922337203"
_LITERAL = re.compile(rb"[xX]?(?:'[^']*')++|-?\d[\d.]*+(?:[eE][-+]?\d+)?")
# Dumps write line breaks and invalid text like this.
_CALL = re.compile(rb"(?:replace|char|unistr)\([1,]+\)|cast\(1astext\)|1\|\|1")
_ROWS = re.compile(rb"(?:\((?:1|null|true|false|,)++\),?)++")
# Up to 1,000 rows. A substitution in all rows at once would need many times their size in memory.
_BATCH = re.compile(rb"(?:(?:[^')]++|'[^']*+'|\)(?!\s*+,\s*+\())++(?:\)\s*+,)?){1,1000}+")
# A literal that is a whole item of a list, or else a token in which to look for none.
_ITEM = re.compile(
    rb"""(?P<literal>(?<=[(,])\s*+(?:%s)\s*+(?=[,)]))""" % _LITERAL.pattern
    + rb"""|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?\*/|\w+|[()]""",
    re.DOTALL,
)
_CHANGE = re.compile(rb"\s*(?:UPDATE|DELETE)\s", re.IGNORECASE)
# An integer or string that is assigned or compared, or else text in which to look for neither.
_OPERAND = re.compile(
    rb"""(?<=[=<>])\s*(?:(?:'[^']*')++|-?\d++)(?!\s*\.|\w)"""
    rb"""|('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?\*/)""",
    re.DOTALL,
)

_BLOCK_BYTES = 1 << 17


class Step(NamedTuple):
    """A command, and a statement that differs from it at most in its literal values."""

    command: Command
    statement: Statement  # empty for a dot command
    rows_at: int = 0  # the offset after VALUES in a *plain INSERT*, which has only literal values
    is_added: bool = False  # the driver has added the step to the file
    repeats: _Repeats | None = None  # the commands that are folded into this step, and follow it
    numbered: Sequence[Statement] = ()  # the statements that `repeats` refers to

    @property
    def statements(self) -> list[Statement]:
        """The step's statement, and those of its folded commands."""
        numbers = self.repeats.numbers if self.repeats else ()
        return [self.statement, *(self.numbered[number] for number in numbers)]


def unfold(steps: Iterable[Step]) -> Iterator[Step]:
    """Yield a step for each command, including the folded ones."""
    for step in steps:
        if step.repeats is None:
            yield step
            continue

        yield Step(step.command, step.statement, step.rows_at)
        for command, number, rows_at in step.repeats:
            yield Step(command, step.numbered[number], rows_at)


def command_count(steps: Sequence[Step]) -> int:
    """Return the number of commands, including the folded ones."""
    return len(steps) + sum(step.repeats.count for step in steps if step.repeats)


def byte_size(steps: Sequence[Step]) -> int:
    """Return the length of the commands' texts, including the folded ones."""
    folded = sum(step.repeats.size for step in steps if step.repeats)
    return folded + sum(len(step.command.text) for step in steps)


def added_step(sql: str, beside: Step) -> Step:
    """Return a step for the driver's own SQL. Messages give it the line of `beside`."""
    command = beside.command._replace(text=sql.encode())
    return Step(command, parse_once(sql), is_added=True)


@dataclass
class _Model:
    """The statement that stands for similar ones. A row has NULL wherever one of theirs has."""

    first: Command
    text: bytes
    row: list[bytes]

    def parse(self) -> Statement:
        text = self.text
        if self.row:
            text = b"%s VALUES (%s)" % (text, b",".join(self.row))

        try:
            return parse("") if self.first.is_dot_command else parse_once(text.decode())
        except Error as error:
            error.args = (f"{self.first.place}: {error}",)
            raise


def digest(commands: Iterable[Command]) -> list[Step]:
    """Parse commands. Steps share a statement only if no other kind of statement separates them."""
    models: list[_Model] = []
    kept: list[tuple[Command, int, int]] = []
    folded: dict[int, _Repeats] = {}  # by the position in `kept`

    known = 0
    was_repeat = False
    repeats = None
    for command, number, rows_at in _find_models(commands, models):
        is_repeat = number < known
        known = len(models)
        if is_repeat and was_repeat:
            if repeats is None:
                repeats = folded[len(kept) - 2] = _Repeats()
            repeats.append(*kept.pop())
        elif repeats is not None:
            repeats.flush()
            repeats = None
        kept.append((command, number, rows_at))
        was_repeat = is_repeat

    if repeats is not None:
        repeats.flush()

    statements = [model.parse() for model in models]
    return [
        Step(command, statements[number], rows_at, repeats=folded.get(index), numbered=statements)
        for index, (command, number, rows_at) in enumerate(kept)
    ]


def _find_models(
    commands: Iterable[Command], models: list[_Model]
) -> Iterator[tuple[Command, int, int]]:
    """Yield each command with its model's index in `models`, which grows, and its `rows_at`."""
    numbers: dict[tuple[bytes, int], int] = {}
    for command in commands:
        sql = command.text
        head = _HEAD.match(sql)
        rows = _plain_rows(sql, head.end()) if head else set()
        widths = {row.count(b",") + 1 for row in rows}

        if head and len(widths) == 1:
            width = widths.pop()
            number = numbers.setdefault((head[1], width), len(models))
            if number == len(models):
                models.append(_Model(command, head[1].rstrip(), [b"1"] * width))
            _copy_nulls(rows, models[number].row)
            yield command, number, head.end()
            continue

        if len(sql) > LONG_BYTES and not command.is_dot_command:
            refuse_invalid(command.place, sql)

        number = len(models)
        if (head or _CHANGE.match(sql)) and _LARGE_DIGITS not in sql:
            if head:
                sql = _without_values(sql, head.end())
            number = numbers.setdefault((_OPERAND.sub(rb"\1", sql), 0), number)
        else:
            numbers = {}
        if number == len(models):
            models.append(_Model(command, sql, []))
        yield command, number, 0


def _without_values(sql: bytes, start: int) -> bytes:
    """Put 1 for each literal that is a whole value in the rows after `start`, and drop equal rows.

    >>> _without_values(b"(7, date('now')), ('a', 2 + 3), (8, 2 + 3) RETURNING abs(5)", 0)
    b"(1, date('now')),(1, 2 + 3) RETURNING abs(5)"
    """
    rows: dict[bytes, None] = {}
    parts: list[bytes] = []  # of the current row
    copied = start
    end = start
    depth = 0
    for item in _ITEM.finditer(sql, start):
        if item[0] == b"(":
            if depth == 0:
                copied = item.start()
            depth += 1
        elif depth == 0:
            break
        elif item[0] == b")":
            depth -= 1
            if depth == 0:
                end = item.end()
                rows[b"".join([*parts, sql[copied:end]])] = None
                parts = []
        elif depth == 1 and item["literal"]:
            parts += (sql[copied : item.start()], b"1")
            copied = item.end()
    return sql[:start] + b",".join(rows) + sql[end:]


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


class _Repeats:
    """Consecutive commands, each with the number of its statement and the offset of its rows.

    As objects, short INSERTs need several times their size. Compressed, they need a fraction of it.

    Attributes:
        numbers: The distinct statement numbers, in order.
        count: The number of commands.
        size: The length of their texts.
    """

    def __init__(self) -> None:
        self.numbers: dict[int, None] = {}
        self.count = 0
        self.size = 0
        self._blocks: list[bytes] = []
        self._pending: list[tuple[str, int, bytes, int, int]] = []
        self._compressed_size = 0

    def append(self, command: Command, number: int, rows_at: int) -> None:
        """Add a command. Call `flush` after the last one."""
        self.numbers[number] = None
        self.count += 1
        self.size += len(command.text)
        self._pending.append((*command, number, rows_at))
        if self.size - self._compressed_size >= _BLOCK_BYTES:
            self.flush()

    def flush(self) -> None:
        """Compress the commands that were added."""
        self._blocks.append(zlib.compress(pickle.dumps(self._pending), level=1))
        self._pending = []
        self._compressed_size = self.size

    def __iter__(self) -> Iterator[tuple[Command, int, int]]:
        for block in self._blocks:
            for source, line, text, number, rows_at in pickle.loads(zlib.decompress(block)):
                yield Command(source, line, text), number, rows_at
