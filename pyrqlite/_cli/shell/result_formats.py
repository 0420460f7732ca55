r"""Print query results.

| value     | table   | csv     | json               | list    |
|-----------|---------|---------|--------------------|---------|
| NULL      | `NULL`  | nothing | `null`             | nothing |
| no text   | `''`    | `""`    | `""`               | nothing |
| a blob    | `X'FF'` | `X'FF'` | `{"base64": "/w=="}` | `X'FF'` |

A table and CSV quote any text that looks like one of those. `list` is the `sqlite3` shell's format.
"""

import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice

from apsw.unicode import text_width

from pyrqlite._cli.commands.changes import json_object, json_value
from pyrqlite._cli.terminal_text import one_line, printable
from pyrqlite._sql.identifiers import quote_string

type Row = Sequence[object]

# The first rows determine the widths of a table's columns, so that the rest can stream.
_MEASURED_ROWS = 1000
# One long value must not pad all the others.
_MAX_PADDED_WIDTH = 200
_AMBIGUOUS_CELL = re.compile(r"|NULL|X?'.*'| .*|.* ", re.DOTALL)
_NEEDS_CSV_QUOTES = re.compile(r"""[",\r\n]|\A(?:X'|\Z)""")


class Printer:
    """Writes to standard output in the format `mode`. `is_closed` is true once its reader has gone."""

    def __init__(self, mode: str) -> None:
        self.mode = mode
        self.is_closed = False

    def print_rows(self, columns: Sequence[str], rows: Iterable[Row]) -> None:
        """Print a result."""
        self.print_lines(FORMATS[self.mode](columns, iter(rows)))

    def print_lines(self, lines: Iterable[str]) -> None:
        """Print text. A terminal gets no control characters, whereas a file gets the exact text."""
        if sys.stdout.isatty():
            lines = map(printable, lines)

        try:
            for line in lines:
                sys.stdout.write(f"{line}\n")
            sys.stdout.flush()
        except BrokenPipeError:
            # Python would fail again when it flushes the output at exit.
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), sys.stdout.fileno())
            self.is_closed = True


def _table(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    names = [one_line(name) for name in columns]
    first_rows = list(islice(rows, _MEASURED_ROWS))
    widths = [text_width(name) for name in names]
    for row in first_rows:
        for place, value in enumerate(row):
            width = min(text_width(_table_cell(value)), _MAX_PADDED_WIDTH)
            widths[place] = max(widths[place], width)

    def line(cells: Iterable[str], values: Row) -> str:
        padded = []
        for cell, value, width in zip(cells, values, widths, strict=True):
            padding = " " * (width - text_width(cell))
            padded.append(padding + cell if isinstance(value, int | float) else cell + padding)
        return " | ".join(padded).rstrip(" ")

    yield line(names, names)
    yield "-+-".join("-" * width for width in widths)
    for row in chain(first_rows, rows):
        yield line(map(_table_cell, row), row)


def _table_cell(value: object) -> str:
    if value is None:
        return "NULL"
    if not isinstance(value, str):
        return _plain(value)

    if _AMBIGUOUS_CELL.fullmatch(value):
        value = quote_string(value)
    return one_line(value)


def _csv(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    # The csv module cannot write NULL and empty text differently before Python 3.12.
    for row in chain([columns], rows):
        yield ",".join(map(_csv_field, row))


def _csv_field(value: object) -> str:
    if isinstance(value, str) and _NEEDS_CSV_QUOTES.search(value):
        return '"' + value.replace('"', '""') + '"'
    return _plain(value)


def _json(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    line = None
    for row in rows:
        if line is None:
            start = "["
        else:
            yield f"{line},"
            start = " "

        line = start + json_object(zip(columns, map(json_value, row), strict=True))
    yield f"{line or '['}]"


def _list(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    for row in rows:
        yield "|".join(map(_plain, row))


def _plain(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    return str(value)


FORMATS = {"table": _table, "csv": _csv, "json": _json, "list": _list}
