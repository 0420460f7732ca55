r"""Read a CSV file as columns of equal length, or say at which line that is impossible.

>>> file = CsvFile("stars.csv", 'name;note\r\nMira;\r\n;\r\nVega;""\r\n')
>>> file.header, file.columns(), file.line_of(1)
(['name', 'note'], [['Mira', 'Vega'], [None, '']], 4)

A row without values is ambiguous: spreadsheets write it for an empty row, and the shell for a row of
NULLs. It is kept only if the file puts quotes around its text, as the shell's exports do.
"""

import csv
import io
import os
import re
from collections import deque
from collections.abc import Sequence
from itertools import islice
from operator import itemgetter
from typing import Any

from pyrqlite.admin._sql_files.early_refusal import packed_format
from pyrqlite.errors import DataError, ProgrammingError

type Fields = list[str | None]  # an empty field without quotes is None
type _Row = Sequence[str | None]

# The rows are kept in memory, and are committed in one request.
MAX_BYTES = 100_000_000
MAX_LINES = 2_000_000

TITLE_ADVICE = "If the file has a title above its header, leave the title out with --skip"

_DELIMITERS = {",": "commas", ";": "semicolons", "\t": "tabs"}
_SAMPLED_ROWS = 100
_IN_QUOTES = r'"(?:[^"]++|"")*+"'
# These patterns read the first rows, before the delimiter is known.
_QUOTED = re.compile(rf"(?<![^,;\t\r\n]) *+{_IN_QUOTES}")
_ROW = re.compile(rf"(?:{_QUOTED.pattern}|[^\r\n])*+(?:\r\n?|\n|\Z)")
_QUOTED_ROW = re.compile(rf"(?:{_QUOTED.pattern}[,;\t]?)++[\r\n]*")
_EXPORTED_ROW = re.compile(rf"(?:{_IN_QUOTES}|X'[0-9A-F]*+'|inf|[0-9.e+,-])*+[\r\n]*")
_EXCEL_HINT = re.compile(r"sep=([,;\t])[\r\n]")


class CsvFile:
    """The rows of a file's text, after the first `skip` rows.

    The first of them is the header, and gives the length of the others, unless `width` gives it.
    Raises DataError for a wrong quote, or a row of another length.

    Attributes:
        header: The names in the header, or none if there is a `width`.
        quotes_text: Whether the header's names have quotes, so that text probably has them too.
            Without a header, the first rows decide.
        null_rows: The positions in the file of the rows without values that are kept.
        empty_rows: The number of rows without values that were left out.
    """

    def __init__(
        self,
        name: str,
        text: str,
        skip: int = 0,
        width: int | None = None,
        delimiter: str | None = None,
    ) -> None:
        self._name = name
        hint = _EXCEL_HINT.match(text)
        if hint:
            skip = max(skip, 1)

        rows = (match[0] for match in _ROW.finditer(text))
        skipped = list(islice(rows, skip))
        sample = list(islice((row for row in rows if row.strip(",; \t\r\n")), _SAMPLED_ROWS))
        header = sample[:1] if width is None else skipped[-1:]
        self.quotes_text = any(map(_QUOTED_ROW.fullmatch, header))
        if not header:
            self.quotes_text = all(map(_EXPORTED_ROW.fullmatch, sample)) and '"' in "".join(sample)

        self.text = text.removeprefix("".join(skipped))
        self._first_line = _line_ends("".join(skipped)) + 1
        if sample and "\0" in sample[0] and not self.quotes_text:
            problem = "the text has null characters. For UTF-16, add --encoding utf-16-le"
            raise self.error(self._first_line, problem)
        if delimiter not in (None, *_DELIMITERS):
            problem = f"only commas, semicolons and tabs are read, but .separator is {delimiter!r}"
            raise self.error(self._first_line, problem)
        self._delimiter = hint[1] if hint else delimiter or self._find_delimiter(sample)

        # Spaces are part of a value, unless the header too has one after each delimiter.
        _, *names = re.sub(_IN_QUOTES, "", "".join(header)).split(self._delimiter)
        self._skips_spaces = bool(names) and all(name.startswith(" ") for name in names)

        self._rows = self._read_rows()

        self.header: list[str] = []
        self._header_index = -1
        if width is None:
            self._read_header()
        self._width = width or len(self.header)

        self.null_rows: set[int] = set()
        self._kept = [
            index
            for index, row in islice(enumerate(self._rows), self._header_index + 1, None)
            if (len(row) == self._width and row[0] and row[0].strip()) or self._keeps(index)
        ]
        self.empty_rows = len(self._rows) - len(self._kept) - bool(self.header)

    @property
    def header_line(self) -> int:
        """The line at which the header begins."""
        return self._line_of_row(self._header_index)

    def line_of(self, position: int) -> int:
        """Return the line at which a row begins, given its position in the columns."""
        return self._line_of_row(self._kept[position])

    def error(self, line: int, problem: str) -> DataError:
        """Return the error for a problem at a line."""
        return DataError(f"{self._name}, line {line}: {problem}")

    def leave_out_null_rows(self) -> None:
        """Treat the `null_rows` as empty rows."""
        self._kept = [index for index in self._kept if index not in self.null_rows]
        self.empty_rows += len(self.null_rows)
        self.null_rows = set()

    def columns(self) -> list[Fields]:
        """Return the fields below the header."""
        return self._transpose(self._rows)

    def bare_columns(self) -> list[Fields]:
        """Like `columns`, but with empty text for each field that has quotes."""
        spaces = " *+" if self._skips_spaces else ""
        text = re.sub(rf"(?<![^{self._delimiter}\r\n]){spaces}{_IN_QUOTES}", '""', self.text)
        return self._transpose(list(self._reader(text)))

    def _transpose(self, rows: list[_Row]) -> list[Fields]:
        kept = [rows[index] or [None] for index in self._kept]
        return [list(map(itemgetter(place), kept)) for place in range(self._width)]

    def _reader(self, text: str) -> Any:  # the stubs do not know that a field can be None
        csv.field_size_limit(MAX_BYTES)
        return csv.reader(
            io.StringIO(text, newline=""),
            delimiter=self._delimiter,
            quoting=csv.QUOTE_NOTNULL,
            skipinitialspace=self._skips_spaces,
            strict=True,
        )

    def _read_rows(self) -> list[_Row]:
        rows: list[_Row] = []
        try:
            rows += map(tuple, self._reader(self.text))  # the garbage collector soon skips tuples
        except csv.Error as error:
            problem = f"a quote is not closed, or a quote inside a field is not doubled ({error})"
            raise self.error(self._line_of_row(len(rows)), problem) from None
        return rows

    def _line_of_row(self, index: int) -> int:
        """Read the text again to find a row's first line, which only messages need."""
        reader = self._reader(self.text)
        deque(islice(reader, index), maxlen=0)
        return self._first_line + int(reader.line_num)

    def _read_header(self) -> None:
        for index, row in enumerate(self._rows):
            if not _is_blank(row):
                self.header = [name or "" for name in row]
                self._header_index = index
                return
        raise self.error(self._first_line, "the file has no header")

    def _keeps(self, index: int) -> bool:
        """Return whether a row counts. Raise DataError if it has values, but another length."""
        row = self._rows[index] or [None]
        if len(row) == self._width and self.quotes_text and set(row) == {None}:
            self.null_rows.add(index)
        if len(row) == self._width and (self.quotes_text or "" in row or not _is_blank(row)):
            return True
        if _is_blank(row):
            return False

        model = "the header" if self.header else "the table"
        problem = f"the number of fields is {len(row)}, but {model} has {self._width}"
        if len(row) > self._width:
            problem += f". Put quotes around a field that contains the delimiter. {TITLE_ADVICE}"
        raise self.error(self._line_of_row(index), problem)

    def _find_delimiter(self, sample: list[str]) -> str:
        bare_rows = [_QUOTED.sub("", row) for row in sample]
        found = [delimiter for delimiter in _DELIMITERS if bare_rows and delimiter in bare_rows[0]]
        if len(found) <= 1:
            return found[0] if found else ","

        regular = [
            delimiter
            for delimiter in found
            if len({row.count(delimiter) for row in bare_rows}) == 1
        ]
        if len(regular) != 1:
            names = " or ".join(_DELIMITERS[delimiter] for delimiter in found)
            raise self.error(
                self._first_line,
                f"the delimiter could be {names}. Put "
                f"quotes around the fields that contain one, or begin the file with a line such as "
                f"sep=;. {TITLE_ADVICE}",
            )
        return regular[0]


def _is_blank(row: _Row) -> bool:
    return not "".join(filter(None, row)).strip()


def read_text(name: str, encoding: str) -> str:
    """Read and decode a file. Raise DataError if it is too large, or has another encoding."""
    try:
        with open(os.path.expanduser(name), "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise ProgrammingError(f"cannot read {name}: {error.strerror}") from error

    if packed := packed_format(data[:1000]):
        raise DataError(f"{name} is in the {packed} format: unpack it, or save it as CSV")
    if len(data) > MAX_BYTES or max(data.count(b"\n"), data.count(b"\r")) > MAX_LINES:
        raise DataError(
            f"{name} has more than {MAX_BYTES:,} bytes or {MAX_LINES:,} lines, which is too much "
            "for one transaction. Split it, or import it into a SQLite file with the sqlite3 shell "
            "and start a new cluster from that file with `pyrqlite boot`"
        )

    try:
        text = data.decode(encoding)
    except LookupError:
        raise ProgrammingError(f"{encoding} is not a known text encoding") from None
    except UnicodeDecodeError as error:
        line = _line_ends(data[: error.start].decode(encoding, "replace")) + 1
        raise DataError(
            f"{name}, line {line}: the text is not {encoding}. Name its encoding, as in "
            "--encoding cp1252 or --encoding utf-16"
        ) from None
    return text.removeprefix("\N{BYTE ORDER MARK}")


def _line_ends(text: str) -> int:
    return text.count("\n") + text.count("\r") - text.count("\r\n")
