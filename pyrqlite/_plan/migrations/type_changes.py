"""SQL that converts a column's values when a migration changes its type.

SQLite's CAST never fails: `CAST('2024-05-06' AS DATETIME)` is 2024, and `CAST('n/a' AS INTEGER)` is
0 (https://www.sqlite.org/lang_expr.html#castexpr). Each template here converts the value `{0}`, or
yields NULL if the new type cannot represent it.

For example, when a table rebuild changes `age` from text to integer, `SELECT age FROM person`
becomes:

>>> age = conversion_sql("age", "text", "integer", label="person.age")
>>> print(f"SELECT {age} FROM person")  # doctest: +NORMALIZE_WHITESPACE
SELECT CASE WHEN age IS NOT NULL
    THEN coalesce(CASE WHEN CAST(age AS INTEGER) = age THEN CAST(age AS INTEGER) END,
        json_extract('{}', 'cannot convert person.age to its new type: '
            || substr(quote(age), 1, 60) || ' (scale or round the values in an earlier step)'))
END FROM person

The `json_extract` call has an invalid path, so it raises an error that includes the value.
"""

from pyrqlite._protocol.sql_errors import fail_with_value
from pyrqlite._sql.identifiers import quote_string

_NUMBER = "CAST({0} AS NUMERIC)"
# The comparison applies numeric affinity, which converts only strings that are entirely a number.
_IS_NUMBER = _NUMBER + " = {0}"
_DAY = "substr({0}, 1, 10)"
# The modifier normalizes dates such as February 30, so they fail the comparison.
_IS_DATE = f"{_DAY} > '0001' AND date({_DAY}, '+0 days') = {_DAY}"
_HEX = "lower(replace(trim({0}, '{{}}'), '-', ''))"
_IS_UUID = f"length({_HEX}) = 32 AND {_HEX} NOT GLOB '*[^0-9a-f]*'"
_TEXT = "CAST({0} AS TEXT)"
# SQL cannot validate UTF-8, so only ASCII blobs become strings.
_IS_TEXT = (
    f"(typeof({{0}}) <> 'blob' OR length({_TEXT}) = length({{0}}) "
    f"AND {_TEXT} NOT GLOB '*[^' || char(1) || '-~]*')"
)
_BOOLEAN_WORD = (
    "CASE WHEN lower(trim({0})) IN ('1', 't', 'true', 'y', 'yes', 'on') THEN 1 "
    "WHEN lower(trim({0})) IN ('0', 'f', 'false', 'n', 'no', 'off') THEN 0 END"
)


def _with_microseconds(function: str, dot: int) -> str:
    """Return a `time` or `datetime` template that keeps six fractional digits after `dot`."""
    zone = f"ltrim(substr({{0}}, {dot + 1}), '0123456789')"
    digits = f"substr({{0}}, {dot + 1}, length({{0}}) - length({zone}) - {dot})"
    return (
        f"iif(substr({{0}}, {dot}, 1) = '.', "
        f"{function}(substr({{0}}, 1, {dot - 1}) || {zone}, '+0 days') "
        f"|| '.' || substr({digits} || '000000', 1, 6), "
        f"{function}({{0}}, '+0 days') || '.000000')"
    )


_BY_TARGET = {
    "text": f"CASE WHEN {_IS_TEXT} THEN {_TEXT} END",
    "binary": "CAST({0} AS BLOB)",
    "integer": "CASE WHEN CAST({0} AS INTEGER) = {0} THEN CAST({0} AS INTEGER) END",
    "number": f"CASE WHEN {_IS_NUMBER} THEN {_NUMBER} END",
    "boolean": _BOOLEAN_WORD,
    "date": f"CASE WHEN {_IS_DATE} AND date({{0}}) IS NOT NULL THEN {_DAY} END",
    "datetime": f"CASE WHEN {_IS_DATE} THEN {_with_microseconds('datetime', 20)} END",
    "time": (
        f"CASE WHEN {{0}} GLOB '[0-9][0-9]:*' THEN {_with_microseconds('time', 9)} "
        f"WHEN {_IS_DATE} AND length({{0}}) > 10 THEN {_with_microseconds('time', 20)} END"
    ),
    "duration": "CASE WHEN typeof({0}) = 'integer' THEN {0} END",
    "uuid": f"CASE WHEN {_IS_UUID} THEN {_HEX} END",
    "json": f"CASE WHEN {_IS_TEXT} AND json_valid({_TEXT}) THEN {_TEXT} END",
}
# SQLite's date functions need two digits for the hour.
_PADDED_HOUR = (
    "CASE WHEN {0} GLOB '?:*' THEN '0' || {0} "
    "WHEN {0} GLOB '????-??-?? ?:*' THEN substr({0}, 1, 11) || '0' || substr({0}, 12) ELSE {0} END"
)
_BY_PAIR = {
    ("text", "datetime"): _BY_TARGET["datetime"].format(_PADDED_HOUR),
    ("text", "time"): _BY_TARGET["time"].format(_PADDED_HOUR),
    ("integer", "boolean"): f"CASE WHEN {_IS_NUMBER} THEN {_NUMBER} <> 0 END",
}


def conversion_sql(
    column: str,
    source: str | None,
    target: str,
    *,
    label: str,
    condition: str | None = None,
    zero_fraction: bool = True,
) -> str:
    """Return SQL that converts a column, and aborts the statement on an inconvertible value.

    Args:
        column: The quoted column name.
        source: The old type family, or None if it is unknown.
        target: The new type family: text, binary, integer, number, boolean, date, datetime, time,
            duration (in microseconds), uuid or json.
        label: The column's name in the error message.
        condition: SQL that must also be true for each value other than NULL.
        zero_fraction: Whether whole seconds end in `.000000`. Times are compared as strings, so
            this must match the framework's format.
    """
    template = _BY_PAIR.get((source or "", target), _BY_TARGET[target])
    value = template.format(column)
    if target in ("datetime", "time") and not zero_fraction:
        value = f"replace({value}, '.000000', '')"
    if condition:
        value = f"CASE WHEN {condition} THEN {value} END"

    # The driver maps this message to DataError.
    message = quote_string(f"cannot convert {label} to its new type: ")
    advice = ""
    if target == "integer":
        advice = " || ' (scale or round the values in an earlier step)'"
    error = fail_with_value(f"{message} || substr(quote({column}), 1, 60){advice}")

    return f"CASE WHEN {column} IS NOT NULL THEN coalesce({value}, {error}) END"
