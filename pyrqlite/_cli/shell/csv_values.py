"""Convert CSV fields to values. A call for each field is slow, so this works on whole columns."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain

from pyrqlite._cli.shell.csv_reader import CsvFile, Fields
from pyrqlite._sql.schema import Column
from pyrqlite.types import Value

_KEEPS_TEXT = re.compile("DATE|TIME|JSON|[UG]UID|STRING", re.IGNORECASE)  # despite their affinity
_ONLY_NUMBERS = re.compile("DECIMAL|NUMERIC|NUMBER|MONEY", re.IGNORECASE)
_BOOLEANS = {"true": 1, "t": 1, "1": 1, "1.0": 1, "false": 0, "f": 0, "0": 0, "0.0": 0}
_USE_SQL = "To convert such values with SQL, import the file into a new table"
_BLOB = re.compile(r"X'((?:[0-9A-F]{2})*+)'")
_NUMBER = re.compile(r"(?i)[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?|inf)")
_GROUPED = re.compile(r" *[+-]?[1-9][0-9]{0,2}\.[0-9]{3} *")  # thousands, in some languages
_DECIMAL_COMMA = re.compile(r" *[+-]?[0-9][0-9.]*+,([0-9]++) *")


def values_of(file: CsvFile, place: int, column: Column) -> Sequence[Value]:
    """Return the values for a column of the table, from the file's column at `place`."""
    fields = file.columns[place]
    if (null := file.options.null_value) and null in fields:
        pairs = zip(fields, file.bare_columns[place], strict=True)
        fields = [None if bare == null else field for field, bare in pairs]

    is_untyped = column.affinity == "BLOB" or column.declared_type.upper() == "ANY"
    keeps_text = column.affinity == "NUMERIC" and _KEEPS_TEXT.search(column.declared_type)
    with suppress(ValueError):
        if is_untyped or (keeps_text and "X'" in file.text):
            return _as_exported(file, place, fields)
    if column.affinity == "TEXT" or is_untyped or keeps_text:
        return fields

    # An export may have blobs for BINARY or words for ENUM, but text such as $5 is an amount.
    is_open = column.affinity == "NUMERIC" and not _ONLY_NUMBERS.search(column.declared_type)
    if is_open and file.quotes_text and not {"0", "1", None}.issuperset(fields):
        wrong = re.compile("" if "BOOL" in column.declared_type.upper() else r"\b\d")
        with suppress(ValueError):
            values = _as_exported(file, place, fields)
            if not any(isinstance(value, str) and wrong.search(value) for value in values):
                return values
    if null and null in fields:  # quotes cannot make it text here
        fields = [None if field == null else field for field in fields]
    return _numbers(file, place, fields, column)


def _as_exported(file: CsvFile, place: int, fields: Fields) -> Sequence[Value]:
    """Convert the unquoted fields, or raise ValueError if one such as 007 is not as exported."""
    values: list[Value] = list(fields)
    for position, bare in enumerate(file.bare_columns[place]):
        if bare and bare[0] == "X" and (blob := _BLOB.fullmatch(bare)):
            values[position] = bytes.fromhex(blob[1])
        elif bare and fields[position]:
            values[position] = _number(bare)
            if str(values[position]) != bare:
                raise ValueError(bare)
    if _doubts_points(file, place):
        raise ValueError("a point may separate thousands")
    return values


def _doubts_points(file: CsvFile, place: int) -> bool:
    """Return whether a column's only decimals are like 1.234, and the file suggests 1234."""
    points = (field for field in file.columns[place] if field and "." in field and "," not in field)
    first = next(points, "")
    if not all(map(_GROUPED.fullmatch, chain([first], points))):
        return False

    is_exported = file.quotes_text and first in file.bare_columns[place]
    if file.separator == ";" and not file.options.separator and not is_exported:
        return True
    fields = filter(None, chain(*(file.bare_columns if is_exported else file.columns)))
    commas = filter(None, map(_DECIMAL_COMMA.fullmatch, fields))
    return any(file.separator != "," or len(comma[1]) != 3 for comma in commas)


def _numbers(file: CsvFile, place: int, fields: Fields, column: Column) -> Sequence[Value]:
    kind = "BOOLEAN" if "BOOL" in column.declared_type.upper() else column.affinity
    characters = "".join(filter(None, fields))
    doubts_points = "." in characters and (kind == "INTEGER" or _doubts_points(file, place))

    if kind != "BOOLEAN" and not doubts_points and re.fullmatch("[0-9.eE+-]*", characters):
        convert = float if "." in characters or kind == "REAL" else int
        with suppress(ValueError):  # the loop below names the line
            if kind == "REAL" or max(map(len, filter(None, fields)), default=0) <= 15:  # is exact
                return [convert(field) if field else None for field in fields]

    numbers: dict[str | None, Value] = dict.fromkeys(fields)
    for field in filter(None, numbers):
        try:
            if doubts_points and _GROUPED.fullmatch(field):
                raise ValueError(f"is ambiguous: the point may separate thousands. {_USE_SQL}")
            numbers[field] = _number(field.strip(), kind) if field.strip() else None
        except ValueError as error:
            problem = f"{field[:100]!r} in the {column.declared_type} column {column.name} {error}"
            raise file.error(file.line_of(fields.index(field)), problem) from None
    return [numbers[field] for field in fields]


def _number(text: str, kind: str = "NUMERIC") -> float:
    if kind == "BOOLEAN":
        if text.lower() not in _BOOLEANS:
            raise ValueError("is not one of true, false, t, f, 1 and 0. For NULL, see .nullvalue")
        return _BOOLEANS[text.lower()]

    if not _NUMBER.fullmatch(text):
        raise ValueError(f"is not a number like 1234.5. For NULL, see .nullvalue. {_USE_SQL}")
    if kind == "INTEGER" and "e" in text.lower():  # a spreadsheet's 1.2E+15 has lost digits
        raise ValueError("is ambiguous. Write all digits, without an exponent")
    if kind == "REAL" or not text.lstrip("+-").isdigit():
        return float(text)
    if len(text) > 100 or not -(2**63) <= (number := int(text)) < 2**63:
        raise ValueError("has too many digits for SQLite's integers")
    return number
