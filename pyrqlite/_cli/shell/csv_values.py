"""Convert CSV fields to values. A call for each field is slow, so this works on whole columns."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress

from pyrqlite._cli.shell.csv_reader import CsvFile, Fields
from pyrqlite._sql.schema import Column
from pyrqlite.types import Value

# The types whose numeric affinity does not say what they take
_NUMERIC = "(?P<BOOLEAN>BOOL)|(?P<DECIMAL>DECIMAL|NUMERIC|NUMBER|MONEY)"
_KINDS = re.compile(f"(?i)(?P<BLOB>^ANY$)|(?P<STRING>DATE|TIME|JSON|[UG]UID|STRING)|{_NUMERIC}")
_BOOLEANS = {"true": 1, "t": 1, "1": 1, "1.0": 1, "false": 0, "f": 0, "0": 0, "0.0": 0}
_USE_SQL = "To convert such values with SQL, import the file into a new table"
_NUMBER = re.compile(r"(?i)[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?|inf)")
_GROUPED = re.compile(r" *[+-]?[1-9][0-9]{0,2}\.[0-9]{3} *")  # thousands, in some languages
_DIGITS = r"\d++(([,'\s]\d{2,3})*+(\.\d++)?|([.'\s]\d{3})*+,\d++)"  # 1,234.5 but not 10.0.0.1
_AMOUNT = re.compile(rf"[-+(\s$€£¥₹]*+{_DIGITS}[-)%\s$€£¥₹]*+")


def values_of(file: CsvFile, place: int, column: Column, is_new: bool) -> Sequence[Value]:
    """Return the values for a column of the table, from the file's column at `place`."""
    named = _KINDS.search(column.declared_type) if column.affinity == "NUMERIC" else None
    kind = str(named.lastgroup) if named else column.affinity
    takes_text = kind in ("TEXT", "STRING", "BLOB", "NUMERIC")
    has_no_quoting = file.options.mode == "tabs"

    fields = file.columns[place]
    if (null := file.options.null_value) and (has_no_quoting or null in fields):
        empty = "" if has_no_quoting else None  # such a file has no other way to write empty text
        pairs = zip(fields, file.bare_columns[place] if takes_text else fields, strict=True)
        fields = [None if bare == null else empty if f is None else f for f, bare in pairs]
    if kind == "TEXT" or (kind == "STRING" and "X'" not in "".join(filter(None, fields))):
        return fields

    doubts_points = kind == "INTEGER" or _doubts_points(file, place, kind not in ("BLOB", "STRING"))
    if not takes_text:
        plain = kind != "BOOLEAN" and _plain_numbers(fields, doubts_points, is_exact=False)
        return plain or _numbers(file, fields, column, kind, doubts_points)

    bare_fields = [None if bare == null else bare for bare in file.bare_columns[place]]
    if bare_fields == fields and (numbers := _plain_numbers(fields, doubts_points, is_exact=True)):
        return numbers
    texts = (bare for bare in bare_fields if bare and isinstance(_literal(bare), str))
    if kind == "NUMERIC":  # such as ENUM or CURRENCY: amounts and unquoted text must be numbers
        wrong = {f for f in set(fields) if f and _AMOUNT.fullmatch(f)}
        wrong.update(() if has_no_quoting else texts)
        _numbers(file, [f if f in wrong else None for f in fields], column, kind, doubts_points)
    elif doubts_points or ((is_new or not has_no_quoting) and any(texts)):
        return fields  # beside 007 or Dune, 1984 is text too
    return [_literal(bare) if bare else f for bare, f in zip(bare_fields, fields, strict=True)]


def _literal(text: str) -> Value:
    """Return the number or blob that the export writes as `text`, or else `text`, such as 007."""
    with suppress(ValueError):
        if text[0] != "X" and str(number := _number(text, "NUMERIC")) == text:
            return number
    return bytes.fromhex(text[2:-1]) if re.fullmatch("X'(?:[0-9A-F]{2})*+'", text) else text


def _doubts_points(file: CsvFile, place: int, is_numeric: bool) -> bool:
    """Return whether a column's only decimals are like 1.234, and the file suggests 1234."""
    points = (field for field in file.columns[place] if field and "." in field and "," not in field)
    first = next(points, "")
    if not _GROUPED.fullmatch(first) or not all(map(_GROUPED.fullmatch, points)):
        return False
    has_semicolons = file.separator == ";" and not file.options.separator
    # Beside a number without quotes, "4,50" is text. An untyped column keeps "1.234" as text.
    both_have_quotes = None in file.decimal_commas and first not in file.bare_columns[place]
    return any(file.decimal_commas) or (is_numeric and (has_semicolons or both_have_quotes))


def _plain_numbers(fields: Fields, only_whole: bool, is_exact: bool) -> Sequence[Value]:
    """Convert a column as one JSON array, or return nothing if its fields need a closer look."""
    pattern = r"(?:[0-9 -]++|\.0\b)*+" if only_whole else "[0-9 .eE+-]*"
    array = f"[{', '.join(field or 'null' for field in fields)}]"
    with suppress(ValueError):
        if re.fullmatch(pattern, " ".join(filter(None, fields))) and (numbers := json.loads(array)):
            fits = max(map(abs, filter(None, numbers)), default=0) < 2**63
            return numbers if fits and (not is_exact or json.dumps(numbers) == array) else []
    return []


def _numbers(file: CsvFile, fields: Fields, column: Column, kind: str, doubts: bool) -> list[Value]:
    numbers: dict[str | None, Value] = dict.fromkeys(fields)
    for field in filter(None, numbers):
        try:
            if doubts and _GROUPED.fullmatch(field):
                raise ValueError(f"is ambiguous: the point may separate thousands. {_USE_SQL}")
            numbers[field] = _number(field.strip(), kind) if field.strip() else None
        except ValueError as error:
            problem = f"{field[:100]!r} in the {column.declared_type} column {column.name} {error}"
            raise file.error(file.line_of(fields.index(field)), problem) from None
    return [numbers[field] for field in fields]


def _number(text: str, kind: str) -> float:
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
