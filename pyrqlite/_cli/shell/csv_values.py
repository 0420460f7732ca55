"""Convert CSV fields to values. A call for each field is slow, so this works on whole columns."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain

from pyrqlite._cli.shell.csv_reader import CsvFile, Fields
from pyrqlite._sql.schema import Column
from pyrqlite.types import Value

_KEEPS_TEXT = re.compile("DATE|TIME|JSON|[UG]UID|STRING", re.IGNORECASE)  # despite their affinity
_BOOLEANS = {"true": 1, "t": 1, "1": 1, "1.0": 1, "false": 0, "f": 0, "0": 0, "0.0": 0}
_BLOB = re.compile(r"X'((?:[0-9A-F]{2})*+)'")
_NUMBER = re.compile(r"(?i)[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?|inf)")
_GROUPED = re.compile(r" *[+-]?[1-9][0-9]{0,2}\.[0-9]{3} *")  # thousands, in some languages
_DECIMAL_COMMA = re.compile(r" *[+-]?[0-9][0-9.]*+,[0-9]++ *")


def values_of(file: CsvFile, place: int, column: Column) -> Sequence[Value]:
    """Return the values for a column of the table, from the file's column at `place`."""
    fields = file.columns[place]
    null = file.options.null_value
    is_untyped = column.affinity == "BLOB" or column.declared_type.upper() == "ANY"
    keeps_text = column.affinity == "NUMERIC" and _KEEPS_TEXT.search(column.declared_type)
    if not (column.affinity == "TEXT" or is_untyped or keeps_text):
        fields = [None if field == null else field for field in fields] if null else fields
        return _numbers(file, fields, column)

    if null and null in fields:
        pairs = zip(fields, file.bare_columns[place], strict=True)
        fields = [None if bare == null else field for field, bare in pairs]
    if is_untyped or (keeps_text and "X'" in file.text):
        with suppress(ValueError):  # one text such as 007 shows that the others are text too
            pairs = zip(fields, file.bare_columns[place], strict=True)
            return [_exported(bare) if field and bare else field for field, bare in pairs]
    return fields


def _exported(text: str) -> Value:
    """Return the number or blob that the shell exports as `text`, or raise ValueError."""
    if text[0] == "X" and (blob := _BLOB.fullmatch(text)):
        return bytes.fromhex(blob[1])
    if str(number := _number(text)) != text:
        raise ValueError(text)
    return number


def _numbers(file: CsvFile, fields: Fields, column: Column) -> Sequence[Value]:
    kind = "BOOLEAN" if "BOOL" in column.declared_type.upper() else column.affinity
    texts = list(filter(None, fields))
    characters = "".join(texts)

    # 1.234 is clear if the column has other decimals, or nothing suggests decimal commas.
    doubts_points = kind == "INTEGER"
    if file.separator != "," and not doubts_points and "." in characters:
        if all(_GROUPED.fullmatch(text) for text in texts if "." in text and "," not in text):
            has_commas = any(map(_DECIMAL_COMMA.fullmatch, filter(None, chain(*file.columns))))
            doubts_points = has_commas or (file.separator == ";" and not file.options.separator)

    with suppress(ValueError):  # the loop below names the line
        if kind != "BOOLEAN" and re.fullmatch("[0-9.eE+-]*", characters):
            is_short = max(map(len, texts), default=0) <= 15  # so a float holds it exactly
            if kind == "REAL" or is_short:
                convert = float if "." in characters or kind == "REAL" else int
                if convert is int or not doubts_points:
                    return [convert(field) if field else None for field in fields]

    numbers: dict[str | None, Value] = dict.fromkeys(fields)
    for field in filter(None, numbers):
        try:
            if doubts_points and _GROUPED.fullmatch(field):
                advice = "Omit it" if kind == "INTEGER" else "If not, state the .separator first"
                raise ValueError(f"is ambiguous: the point may separate thousands. {advice}")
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
        raise ValueError(
            "is not a number. Write it like 1234.5, without commas or units. For NULL, see "
            ".nullvalue. To convert such values with SQL, import the file into a new table"
        )
    if kind == "INTEGER" and "e" in text.lower():  # a spreadsheet's 1.2E+15 has lost digits
        raise ValueError("is ambiguous. Write all digits, without an exponent")
    if kind == "REAL" or not text.lstrip("+-").isdigit():
        return float(text)
    if len(text) > 100 or not -(2**63) <= (number := int(text)) < 2**63:
        raise ValueError("has too many digits for SQLite's integers")
    return number
