r"""Print query results.

| value   | table   | csv     | json                 | the others           |
|---------|---------|---------|----------------------|----------------------|
| NULL    | `NULL`  | nothing | `null`               | nothing              |
| no text | `''`    | `""`    | `""`                 | nothing              |
| a blob  | `X'FF'` | `X'FF'` | `{"base64": "/w=="}` | `X'FF'`              |

A table quotes any text that looks like one of those. CSV quotes all text, so that `.import` can read
each value back. The others are as in the `sqlite3` shell.
"""

import csv
import io
import os
import re
import sys
from collections import UserString
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any

from apsw.unicode import text_width

from pyrqlite._cli.commands.changes import json_object, json_value
from pyrqlite._cli.terminal_text import one_line, printable
from pyrqlite._sql.identifiers import quote_string
from pyrqlite.errors import OperationalError, ProgrammingError

type Row = Sequence[object]

# The first rows determine the widths of a table's columns, so that the rest can stream.
_MEASURED_ROWS = 1000
# One long value must not pad all the others.
_MAX_PADDED_WIDTH = 200
_HEADER_LINES = {"table": 2, "csv": 1}
_AMBIGUOUS_CELL = re.compile(r"|NULL|X?'.*'| .*|.* ", re.DOTALL)


class Printer:
    """Writes results to standard output, or to the file of `.output` or `.once`.

    Attributes:
        mode: A key of `FORMATS`.
        null_value: The text for NULL, or None for the format's own.
        separator: The text between the values of `csv`, `list` and `tabs`, or None for their own.
        has_headers: Whether results begin with their columns' names, or None for the format's rule.
        has_counts: Whether each write is followed by its number of rows.
        has_timer: Whether each statement is followed by its duration.
        is_closed: Whether the reader of standard output has gone.
    """

    def __init__(self, mode: str, *, has_counts: bool = False) -> None:
        self.mode = mode
        self.null_value: str | None = None
        self.separator: str | None = None
        self.has_headers: bool | None = None
        self.has_counts = has_counts
        self.has_timer = False
        self.is_closed = False
        self._path: str | None = None
        self._is_once = False

    def redirect(self, path: str | None, *, is_once: bool = False) -> None:
        """Empty a file and send results to it. None selects standard output."""
        if path is not None:
            _write_file(path, "w", [])
        self._path = path
        self._is_once = is_once

    def end_once(self) -> None:
        """Return to standard output if the file was meant for one result."""
        if self._is_once:
            self.redirect(None)

    def print_rows(self, columns: Sequence[str], rows: Iterable[Row]) -> None:
        """Print a result."""
        if self.null_value is not None and self.mode != "json":
            null = UserString(self.null_value)  # unlike a str, it never gets quotes
            rows = ([null if value is None else value for value in row] for row in rows)
        if self.has_headers and self.mode in ("list", "tabs"):
            rows = chain([columns], rows)

        lines = FORMATS[self.mode](columns, iter(rows))
        if self.separator is not None and self.mode in ("csv", "list", "tabs"):
            write = _csv if self.mode == "csv" else _list
            lines = write(columns, iter(rows), self.separator)
        if self.has_headers is False:
            lines = islice(lines, _HEADER_LINES.get(self.mode, 0), None)
        self.print_lines(lines)

    def print_count(self, verb: str, count: int) -> None:
        """Print how many rows a write has changed, if a person is watching."""
        if self.has_counts:
            self.print_status([f"{verb} {count}"])

    def print_lines(self, lines: Iterable[str]) -> None:
        """Print text where results go."""
        path = self._path
        self.end_once()
        if path is None:
            self.print_status(lines)
        else:
            _write_file(path, "a", lines)

    def print_status(self, lines: Iterable[str]) -> None:
        """Print text to standard output. A terminal gets no control characters."""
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


def _write_file(path: str, mode: str, lines: Iterable[str]) -> None:
    try:
        with open(os.path.expanduser(path), mode, encoding="utf-8", newline="\n") as file:
            file.writelines(f"{line}\n" for line in lines)
    except OSError as error:
        raise OperationalError(f"cannot write {path}: {error.strerror}") from error


def query_plan(rows: Iterable[Sequence[Any]]) -> Iterator[str]:
    """Yield the rows of EXPLAIN QUERY PLAN as a tree.

    >>> for line in query_plan([(1, 0, 0, "MERGE"), (2, 1, 0, "LEFT"), (3, 0, 0, "SORT")]):
    ...     print(line)
    QUERY PLAN
    |--MERGE
    |  `--LEFT
    `--SORT
    """
    rows = list(rows)
    last_children = {parent: node for node, parent, _, _ in rows}
    indents: dict[int, str] = {}

    yield "QUERY PLAN"
    for node, parent, _, detail in rows:
        indent = indents.get(parent, "")
        is_last = last_children[parent] == node
        indents[node] = indent + ("   " if is_last else "|  ")
        yield indent + ("`--" if is_last else "|--") + one_line(detail)


def _widths(names: Sequence[str], rows: Iterable[Iterable[str]]) -> list[int]:
    widths = [text_width(name) for name in names]
    for cells in rows:
        for place, cell in enumerate(cells):
            widths[place] = max(widths[place], min(text_width(cell), _MAX_PADDED_WIDTH))
    return widths


def _table(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    names = [one_line(name) for name in columns]
    first_rows = list(islice(rows, _MEASURED_ROWS))
    widths = _widths(names, (map(_table_cell, row) for row in first_rows))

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
        return one_line(_plain(value))

    if _AMBIGUOUS_CELL.fullmatch(value):
        value = quote_string(value)
    return one_line(value)


def check_separator(separator: str) -> None:
    """Raise ProgrammingError if CSV cannot have `separator`."""
    if len(separator) != 1 or separator in '"\r\n':
        raise ProgrammingError(f"CSV cannot have the separator {separator!r}: choose one character")


def _csv(columns: Sequence[str], rows: Iterator[Row], separator: str = ",") -> Iterator[str]:
    check_separator(separator)
    for row in chain([columns], rows):
        fields = [UserString(_plain(value)) if isinstance(value, bytes) else value for value in row]
        line = io.StringIO()
        writer = csv.writer(line, delimiter=separator, quoting=csv.QUOTE_STRINGS, lineterminator="")
        writer.writerow([*fields, None])  # the csv module refuses a single empty field
        yield line.getvalue().removesuffix(separator)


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


def _list(columns: Sequence[str], rows: Iterator[Row], separator: str = "|") -> Iterator[str]:
    for row in rows:
        yield separator.join(map(_plain, row))


def _line(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    names = [one_line(name) for name in columns]
    width = max(5, *map(text_width, names))
    for number, row in enumerate(rows):
        if number:
            yield ""
        for name, value in zip(names, row, strict=True):
            yield f"{' ' * (width - text_width(name))}{name} = {_plain(value)}"


def _markdown(columns: Sequence[str], rows: Iterator[Row]) -> Iterator[str]:
    def cells_of(row: Row) -> list[str]:
        return [one_line(_plain(value)).replace("|", r"\|") for value in row]

    def line(cells: Iterable[str]) -> str:
        pairs = zip(cells, widths, strict=True)
        padded = (cell + " " * (width - text_width(cell)) for cell, width in pairs)
        return f"| {' | '.join(padded)} |"

    names = cells_of(columns)
    first_rows = [cells_of(row) for row in islice(rows, _MEASURED_ROWS)]
    widths = _widths(names, first_rows)

    titles = zip(names, widths, strict=True)
    yield line(" " * ((width - text_width(name)) // 2) + name for name, width in titles)
    yield f"|{'|'.join('-' * (width + 2) for width in widths)}|"
    yield from map(line, chain(first_rows, map(cells_of, rows)))


def _plain(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    return str(value)


FORMATS: dict[str, Callable[[Sequence[str], Iterator[Row]], Iterator[str]]] = {
    "table": _table,
    "csv": _csv,
    "json": _json,
    "list": _list,
    "tabs": partial(_list, separator="\t"),
    "line": _line,
    "markdown": _markdown,
}
