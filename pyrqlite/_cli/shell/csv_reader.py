"""Read a CSV file as columns of equal length, or say at which line that is impossible."""

import csv
import io
import os
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from itertools import chain, islice
from typing import Any, NamedTuple

from pyrqlite.admin._sql_files.early_refusal import packed_format
from pyrqlite.errors import DataError, ProgrammingError

type Fields = Sequence[str | None]  # an empty field without quotes is None

# The rows are kept in memory, and are committed in one request.
MAX_BYTES = 100_000_000
MAX_LINES = 2_000_000
MAX_COLUMNS = 2000  # as in SQLite
TITLE_ADVICE = "If the file has a title above its header, leave the title out with --skip"
_SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs"}
_DECIMAL_COMMA = re.compile(r"[-+\s$€£]*+(\d++,(?!\d{3}\b)|\d++\.[\d.]++,)\d++[^\d,]{0,4}")


class ImportOptions(NamedTuple):
    encoding: str
    skip: int | None
    separator: str | None
    null_value: str | None
    mode: str | None  # of the shell, if it has a separator


class CsvFile:
    """A file for a table of `width` columns (0 if it is new), whose empty rows may be NULLs."""

    def __init__(self, name: str, options: ImportOptions, width: int, takes_nulls: bool) -> None:
        self.name = name
        self.text = text = _read_text(name, options.encoding)
        hint = re.match(r'sep=([^"\r\n])[\r\n]', text)  # Excel's convention
        self.options = options._replace(separator=hint[1]) if hint else options
        self.notes: list[str] = []
        self._stream = io.StringIO(text, newline="")
        self._has_quotes = '"' in text
        csv.field_size_limit(MAX_BYTES)

        self.separator = self.options.separator or self._find_separator(width)
        first, *_ = self._sample(self.separator) or [()]
        if _used(first) > MAX_COLUMNS:
            raise DataError(f"{name} has over {MAX_COLUMNS:,} columns, which no table can have")
        self._skips_spaces = options.mode != "tabs" and {f[0] for f in first[1:] if f} == {" "}
        rows, starts = self._read()

        index, first = next((pair for pair in enumerate(rows) if _used(pair[1])), (len(rows), ()))
        self.first_line = _line_at(text, starts[index])
        self.first_row = first
        self.first_bare = [bare or "" for [bare] in self._bare(zip(first), [starts[index]])]
        self.header = first if not width or options.skip is None else ()
        if not first and (not width or options.skip is None):
            raise DataError(f"{name} has no header")
        if self.header:
            del rows[: index + 1], starts[: index + 1]

        # An empty row is also the export's row of NULLs, if the table and the settings allow one.
        length = len(self.header) or width
        fits = takes_nulls and length >= width and self.separator == (options.separator or ",")
        fits = fits and all(len(row) == length for row in islice(filter(_used, rows), 1))
        blank = [at for at, row in enumerate(rows) if not ((row[0] or "").strip() or _used(row))]
        if nulls := {at for at in blank if fits and rows[at] == (None,) * length}:
            fix = "To leave such rows out, run `.nullvalue NULL` first"
            self.notes.append(f"empty rows that were stored as rows of NULLs: {len(nulls)}. {fix}")
        if empty := {at for at in blank if '"' not in text[starts[at] : starts[at + 1]]} - nulls:
            self.notes.append(f"empty rows that were left out: {len(empty)}")
            rows = [row for at, row in enumerate(rows) if at not in empty]
        self._starts = [start for at, start in enumerate(starts) if at not in empty]
        self.columns = self._transpose(rows, length)
        self.header = self.header[: len(self.columns)]
        if options.mode == "tabs" and self.bare_columns != self.columns:
            self.notes.append("the quotes around fields were removed")

    @cached_property
    def bare_columns(self) -> Sequence[Fields]:
        """Like `columns`, but with None for each field that has quotes."""
        return self._bare(self.columns, self._starts.copy()) if self._has_quotes else self.columns

    @cached_property
    def decimal_commas(self) -> set[str | None]:
        """The fields such as 4,50 or 2,5 kg, and None for those that have quotes."""
        pairs = zip(chain(*self.columns), chain(*self.bare_columns), strict=True)
        return {bare for f, bare in pairs if f and "," in f and _DECIMAL_COMMA.fullmatch(f)}

    def line_of(self, row_position: int) -> int:
        return _line_at(self.text, self._starts[row_position])

    def error(self, line: int, problem: str) -> DataError:
        return DataError(f"{self.name}, line {line}: {problem}")

    def _reader(self, separator: str, lines: Iterable[str], strict: bool, **dialect: Any) -> Any:
        """Return a reader that stands after the skipped rows, whose quotes may be wrong."""
        self._stream.seek(0)
        skip = self.options.skip or int(self.text[:6].rstrip("\r\n") == f"sep={separator}")
        # No text has a surrogate. QUOTE_NONE would not yield None for empty fields.
        dialect |= {"delimiter": separator, "quotechar": '"' if self._has_quotes else "\ud800"}
        for _ in range(min(skip, _line_at(self.text))):
            start = self._stream.tell()
            try:
                next(csv.reader(self._stream, strict=True, **dialect), None)
            except csv.Error:  # a stray quote must not take the following rows with it
                self._stream.seek(start)
                self._stream.readline()
        return csv.reader(lines, quoting=csv.QUOTE_NOTNULL, strict=strict, **dialect)

    def _sample(self, separator: str) -> list[Fields]:
        lines = iter(partial(self._stream.readline, 1_000_000), "")
        return list(islice(filter(_used, self._reader(separator, lines, strict=False)), 100))

    def _find_separator(self, width: int) -> str:
        faults = {}
        for separator in _SEPARATORS:
            if (rows := self._sample(separator)) and len(rows[0]) > 1:
                shortest = min(map(len, rows))
                is_ragged = max(map(_used, rows)) > shortest
                quotes = sum(field.count('"') for row in rows for field in row if field)
                faults[separator] = (is_ragged, quotes, width not in (shortest, _used(rows[0])))

        best = [separator for separator in faults if faults[separator] == min(faults.values())]
        if len(best) > 1:
            problem = f"the separator could be {' or '.join(_SEPARATORS[s] for s in best)}"
            raise DataError(f"{self.name}: {problem}. State the .separator first. {TITLE_ADVICE}")
        return best[0] if best else ","

    def _read(self) -> tuple[list[Fields], list[int]]:
        """Return the rows, and the offset of each in the text, followed by the text's end."""
        separator, mode = self.separator, self.options.mode
        # Many programs write tabs and pipes without any quoting, as `.mode tabs` does.
        doubts_quotes = self._has_quotes and separator not in ",;" and mode != "csv"
        reader = self._reader(separator, self._stream, True, skipinitialspace=self._skips_spaces)
        rows: list[Fields] = []
        starts = [self._stream.tell()]
        try:
            for row in reader:
                if doubts_quotes and reader.line_num > len(starts) and _joins_rows(row, separator):
                    raise csv.Error("it would join several rows")
                rows.append(tuple(row) or (None,))
                starts.append(self._stream.tell())
            return rows, starts
        except csv.Error as error:
            problem = f"a quote is not closed, or a quote inside a field is not doubled ({error})"

        line = _line_at(self.text, starts[-1])
        if doubts_quotes:
            self._has_quotes = False
            rows, starts = self._read()
            # A quote at the end of a field may close it.
            if mode == "tabs" or not any(f and f[-1] == '"' for f in chain.from_iterable(rows)):
                self.notes.append(f"line {line} has a stray quote, so quotes were read as text")
                return rows, starts
            problem += ". If quotes are text, run `.mode tabs`, or else `.mode csv` and .separator"
        raise self.error(line, problem)

    def _transpose(self, rows: list[Fields], width: int) -> list[Fields]:
        """Return the columns, without those that trailing separators have added."""
        needed = _used(self.header) or width
        # If only some rows are longer, a separator inside a field may have shifted their values.
        lengths = Counter(map(len, rows))
        usual = max([width, *(n for n in lengths if n >= needed)], key=lambda n: lengths[n])
        for position, row in enumerate(rows):
            if len(row) != usual or (usual > width and _used(row) > width):
                model = f"the {'header' if self.header else 'table'} has {width}"
                expected = model if len(row) != width else f"most rows have {usual}"
                problem = f"the number of fields is {len(row)}, but {expected}"
                advice = "Put quotes around a field that has the separator, or state the .separator"
                raise self.error(self.line_of(position), f"{problem}. {advice}. {TITLE_ADVICE}")

        columns: list[Fields] = [[row[at] for row in rows] for at in range(min(usual, width))]
        while len(columns) > needed and not _used(columns[-1]):
            columns.pop()
        return columns

    def _bare(self, columns: Iterable[Fields], offsets: list[int]) -> Sequence[Fields]:
        """Blank the fields that have quotes. `csv` does not tell, but their lengths locate them."""
        bare_columns = [list(fields) for fields in columns]
        for fields in bare_columns:
            for position, field in enumerate(fields):
                offset = offsets[position]
                while self._skips_spaces and self.text.startswith(" ", offset):
                    offset += 1
                if field is not None and self._has_quotes and self.text[offset] == '"':
                    fields[position] = None
                    offset += 2 + field.count('"')
                offsets[position] = offset + len(field or "") + 1
        return bare_columns


def _joins_rows(row: Fields, separator: str) -> bool:
    """Return whether a row has several lines, whose first and last are whole rows by themselves."""
    top, *others = re.split("[\r\n]", separator.join(field or "" for field in row))
    return bool(others) and min(top.count(separator), others[-1].count(separator)) >= len(row) - 1


def _used(fields: Fields) -> int:
    """Return the number of fields up to the last that is not blank."""
    return next((end for end in range(len(fields), 0, -1) if (fields[end - 1] or "").strip()), 0)


def _read_text(name: str, encoding: str) -> str:
    try:
        with open(os.path.expanduser(name), "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise ProgrammingError(f"cannot read {name}: {error.strerror}") from error

    if packed := packed_format(data[:1000]):
        raise DataError(f"{name} is in the {packed} format: unpack it, or save it as CSV")
    if len(data) > MAX_BYTES or max(data.count(b"\n"), data.count(b"\r")) > MAX_LINES:
        limit = f"{MAX_BYTES:,} bytes or {MAX_LINES:,} lines"
        advice = "Split it, or import it with the sqlite3 shell and `pyrqlite boot` a new cluster"
        raise DataError(f"{name} has more than {limit}, too much for one transaction. {advice}")

    try:
        text = data.decode(encoding)
    except LookupError:
        raise ProgrammingError(f"{encoding} is not a known text encoding") from None
    except UnicodeDecodeError as error:
        line = _line_at(data[: error.start].decode(encoding, "replace"))
        advice = "Name its encoding, as in --encoding cp1252 or --encoding utf-16"
        raise DataError(f"{name}, line {line}: the text is not {encoding}. {advice}") from None
    if re.match("(?s).?\0.\0", text):
        raise DataError(f"{name} has null characters. For UTF-16, add --encoding utf-16-le")
    return text.removeprefix("\N{BYTE ORDER MARK}")


def _line_at(text: str, end: int | None = None) -> int:
    return text.count("\n", 0, end) + text.count("\r", 0, end) - text.count("\r\n", 0, end) + 1
