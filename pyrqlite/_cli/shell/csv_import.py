"""`.import`: store all rows of a CSV file in a table, or none.

The whole file is checked before the first write, so a wrong file never makes other writers wait.

| field                                  | value                                                 |
|----------------------------------------|-------------------------------------------------------|
| empty                                  | NULL                                                  |
| in an INTEGER, REAL or DECIMAL column  | a number, NULL if it is blank, or an error            |
| `X'FF'` without quotes                 | a blob                                                |
| a bare number, in an untyped column    | a number, if the file puts quotes around its text     |
| anything else, including `""`          | text, to which SQLite applies the column's affinity   |

A call for each field would take longer than the INSERT, so this module converts whole columns.
"""

import gc
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cache
from typing import NamedTuple

from pyrqlite._cli.progress import step
from pyrqlite._cli.shell.csv_reader import TITLE_ADVICE, CsvFile, Fields, read_text
from pyrqlite._cli.terminal_text import printable, report
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.schema import affinity_of
from pyrqlite.connection import Connection
from pyrqlite.types import Value

_SAMPLED_ROWS = 1000
_SAFE_DIGITS = 18  # such a number always fits into 64 bits
_BLOB = re.compile(r"X'((?:[0-9A-F]{2})*+)'")
_PLAIN_INTEGERS = re.compile(r"[0-9-]*")
_PLAIN_REALS = re.compile(r"[0-9.eE+-]*")
_WHOLE_NUMBER = re.compile(r"[+-]?[0-9]+")
_REAL = re.compile(r"[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?|inf)", re.IGNORECASE)
# 1.234 is a thousand times as much in some languages, and a spreadsheet's 1.2E+15 has lost digits.
_DOUBTFUL_INTEGER = re.compile(r"[+-]?[1-9][0-9]{0,2}\.[0-9]{3}|.*e.*", re.IGNORECASE)


class _Column(NamedTuple):
    name: str
    type: str  # as declared
    is_generated: bool = False
    takes_null: bool = True


def import_csv(
    connection: Connection,
    name: str,
    table: str,
    *,
    encoding: str,
    skip: int | None,
    delimiter: str | None = None,
) -> int:
    """Store the rows of the file `name`, and return their number.

    After `skip` rows, the fields go to an existing table's columns by position.
    """
    connection._session.check_writable()
    text = read_text(name, encoding)
    columns = _columns_of(connection, table)
    is_new = not columns
    stored = {column for column in columns if not column.is_generated}

    with _progress(f"Reading {name}"), _without_collections():
        if is_new or skip is None:
            file = CsvFile(name, text, skip or 0, delimiter=delimiter)
            columns = _match_header(file, columns, table)
        else:
            columns = [column for column in columns if not column.is_generated]
            file = CsvFile(name, text, skip, width=len(columns), delimiter=delimiter)

        # No export of this table can have a row of NULLs, so a spreadsheet has left it.
        if file.null_rows and not all(column.takes_null and column in columns for column in stored):
            file.leave_out_null_rows()

        fields = file.columns()
        _check_layout(file, fields, columns, is_new=is_new)
        if is_new and skip is None:
            _refuse_second_header(file, fields)
        values = _convert(file, fields, columns)
        rows = list(zip(*values.values(), strict=True))

    names = ", ".join(map(quote_name, values))
    insert = f"INSERT INTO {quote_name(table)} ({names}) VALUES ({', '.join('?' * len(values))})"
    # A row may precede its parent. In the user's transaction, the PRAGMA would last too long.
    defers_keys = not connection.in_transaction and _refers_to_itself(connection, table)

    # `executemany` is atomic by itself, and a transaction would run it twice.
    transaction = connection.transaction() if is_new or defers_keys else nullcontext()
    with _progress(f"Storing {len(rows):,} rows"), transaction:
        if is_new:
            connection.execute(_create_table(table, values))
        if defers_keys:
            connection.execute("PRAGMA defer_foreign_keys = ON")
        connection.executemany(insert, rows)

    # Nothing shows whether such a file's first row is really its header.
    if is_new and (skip is not None or not file.quotes_text):
        report(f"{name}: line {file.header_line} has named the columns of {table}: {names}")
    if file.null_rows:
        report(f"{name}: empty rows that were stored as rows of NULLs: {len(file.null_rows)}")
    if file.empty_rows:
        report(f"{name}: empty rows that were left out: {file.empty_rows}")
    return len(rows)


@contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the garbage collector, which would visit the rows again and again, and free nothing."""
    was_enabled = gc.isenabled()
    try:
        gc.disable()
        yield
    finally:
        if was_enabled:
            gc.enable()


def _progress(title: str) -> AbstractContextManager[object]:
    return step(printable(title)) if sys.stderr.isatty() else nullcontext()


def _columns_of(connection: Connection, table: str) -> list[_Column]:
    rows = connection.execute(f"PRAGMA table_xinfo({quote_string(table)})")
    # `hidden` is 1 for a virtual table's hidden column, and 2 or 3 for a generated column.
    return [
        _Column(name, type, is_generated=hidden > 1, takes_null=not (not_null or key))
        for _, name, type, not_null, _, key, hidden in rows
        if hidden != 1
    ]


def _refers_to_itself(connection: Connection, table: str) -> bool:
    keys = connection.execute(f"PRAGMA foreign_key_list({quote_string(table)})").fetchall()
    return any(fold(parent) == fold(table) for _, _, parent, *_ in keys)


def _match_header(file: CsvFile, columns: list[_Column], table: str) -> list[_Column]:
    """Return the column for each name in the header. A new table has no `columns` yet."""
    names = [name if file.quotes_text else name.strip() for name in file.header]
    while not names[-1]:  # a trailing delimiter
        names.pop()
    if "" in names:
        problem = f"column {names.index('') + 1} has no name. {TITLE_ADVICE}"
        if not names[0]:
            problem += ". With pandas, write the file with index=False"
        raise file.error(file.header_line, problem)

    by_name = {column.name.casefold(): column for column in columns}
    by_name |= {column.name: column for column in columns}  # SQLite tells É from é

    matched: dict[str, _Column] = {}
    for name in names:
        column = by_name.get(name) or by_name.get(name.strip().casefold())
        if column is None and columns:
            raise file.error(
                file.header_line,
                f"{table} has no column {name[:100]!r}. Its columns are "
                f"{', '.join(column.name for column in columns)}. The first row must be a header, "
                "without a title above it. To go by position instead, give --skip and the number "
                "of rows before the data",
            )

        column = column or _Column(name, "")
        if fold(column.name) in matched:
            raise file.error(file.header_line, f"the header has the name {name!r} twice")
        matched[fold(column.name)] = column
    return list(matched.values())


def _refuse_second_header(file: CsvFile, fields: list[Fields]) -> None:
    """Raise DataError if the first row has only words, and one of them stands above only numbers."""
    if file.quotes_text or len(fields[0]) < 2:
        return
    if any(not column[0] or _REAL.fullmatch(column[0].strip()) for column in fields):
        return

    for column in fields:
        below = [field for field in column[1:_SAMPLED_ROWS] if field]
        if below and all(_REAL.fullmatch(field.strip().replace(",", ".")) for field in below):
            problem = f"this row looks like a header. {TITLE_ADVICE}. If not, give --skip 0"
            raise file.error(file.line_of(0), problem)


def _check_layout(
    file: CsvFile, fields: list[Fields], columns: list[_Column], *, is_new: bool
) -> None:
    """Raise DataError if rows of equal length still show that the header is not where expected."""
    for unnamed in fields[len(columns) :]:
        for position, field in enumerate(unnamed):
            if field:
                problem = f"this row has a value for which the header has no name. {TITLE_ADVICE}"
                raise file.error(file.line_of(position), problem)

    if not file.header and fields[0]:
        first_row = {(column[0] or "").strip().casefold() for column in fields}
        if first_row == {column.name.casefold() for column in columns}:
            raise file.error(file.line_of(0), "this is the header, which --skip must include")

    if is_new and len(fields) == 1:
        [bare] = file.bare_columns()
        for position, field in enumerate(bare):
            if field and (delimiter := re.search(r"[;\t|]", field)):
                raise file.error(
                    file.line_of(position),
                    f"the header has one column, but this row has a {delimiter[0]!r}. "
                    f"{TITLE_ADVICE}. The delimiter must be a comma, a semicolon or a tab. If the "
                    "file does have one column, create the table first",
                )


def _convert(
    file: CsvFile, fields: list[Fields], columns: list[_Column]
) -> dict[str, Sequence[Value]]:
    """Return the values of each column that is not generated."""
    may_have_blobs = "X'" in file.text
    bare_columns = cache(file.bare_columns)

    values: dict[str, Sequence[Value]] = {}
    for place, column in enumerate(columns):
        if column.is_generated:
            continue

        takes_numbers = file.quotes_text and column.type.upper() in ("", "ANY", "BLOB")
        if takes_numbers:  # one bare text, such as 007, shows that the others are text too
            takes_numbers = all(map(_is_literal, filter(None, bare_columns()[place])))

        if parse := _parser_of(column):
            values[column.name] = _numbers(file, fields[place], column, parse)
        elif takes_numbers or may_have_blobs:
            pairs = zip(fields[place], bare_columns()[place], strict=True)
            values[column.name] = [
                _literal(bare, takes_numbers=takes_numbers) if bare else field
                for field, bare in pairs
            ]
        else:
            values[column.name] = fields[place]
    return values


def _is_literal(text: str) -> bool:
    return not isinstance(_literal(text, takes_numbers=True), str)


def _literal(text: str, *, takes_numbers: bool) -> Value:
    """Return the blob or number that the shell would export as `text`, or else `text`, like 007."""
    if text[0] == "X" and (blob := _BLOB.fullmatch(text)):
        return bytes.fromhex(blob[1])
    if not takes_numbers:
        return text

    try:
        number = _number(text)
    except ValueError:
        return text
    return number if str(number) == text else text


def _numbers(
    file: CsvFile, fields: Fields, column: _Column, parse: Callable[[str], Value]
) -> Sequence[Value]:
    texts = list(filter(None, fields))
    characters = "".join(texts)
    convert: Callable[[str], Value] | None = None
    if parse is _real and _PLAIN_REALS.fullmatch(characters):
        convert = float
    elif _PLAIN_INTEGERS.fullmatch(characters) and max(map(len, texts), default=0) <= _SAFE_DIGITS:
        convert = int

    if convert is not None:
        with suppress(ValueError):  # the loop below names the line
            return [convert(field) if field else None for field in fields]

    numbers = []
    for position, field in enumerate(fields):
        text = field or ""
        try:
            numbers.append(parse(text.strip()))
        except ValueError as error:
            problem = f"{text[:100]!r} in the {column.type} column {column.name} {error}"
            raise file.error(file.line_of(position), problem) from None
    return numbers


def _parser_of(column: _Column) -> Callable[[str], Value] | None:
    """Return the function that reads a column's numbers, or None if the column may hold text."""
    affinity = affinity_of(column.type)
    if affinity == "INTEGER":
        return _integer
    if affinity == "REAL":
        return _real
    # Dates, UUIDs and JSON have NUMERIC affinity too.
    return _number if column.type.upper().startswith(("DECIMAL", "NUMERIC")) else None


def _real(text: str) -> float | None:
    if not text:
        return None
    if not _REAL.fullmatch(text):
        raise ValueError(
            "is not a number. Write it like 1234.5, or leave the field empty for NULL. To convert "
            "such values with SQL, import the file into a new table"
        )
    return float(text)


def _number(text: str) -> float | None:
    if not _WHOLE_NUMBER.fullmatch(text):
        return _real(text)
    if len(text) > 100 or not -(2**63) <= (number := int(text)) < 2**63:
        raise ValueError("has too many digits for SQLite's integers")
    return number


def _integer(text: str) -> float | None:
    number = _number(text)
    if isinstance(number, float) and _DOUBTFUL_INTEGER.fullmatch(text):
        raise ValueError("is ambiguous. Write all digits, without a separator or an exponent")
    return number


def _create_table(table: str, values: dict[str, Sequence[Value]]) -> str:
    definitions = []
    for name, column in values.items():
        has_numbers = not {int, float}.isdisjoint(map(type, column))
        definitions.append(quote_name(name) + ("" if has_numbers else " TEXT"))
    return f"CREATE TABLE {quote_name(table)} ({', '.join(definitions)})"
