"""Reject the SQL that APSW's SQLite has, but rqlited's older SQLite lacks.

Otherwise it would pass tests on the embedded server, and then store NULL on a real cluster. The
functions are not overridden, because that would change existing indexes and generated columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import apsw

from rqlite_embedded._wire.values import Value

_DATE_FUNCTIONS = ("date", "datetime", "julianday", "strftime", "time", "unixepoch")
_FORMAT_FUNCTIONS = ("format", "printf")
_NEW_MODIFIER = re.compile(r"end of |weekday\s+-", re.IGNORECASE)
_CONVERSION = re.compile(r"%[-+ #!,.*\dl]*(.?)", re.DOTALL)
_HINT = re.compile(r"end of |weekday\s+-|%[-+ #!,.*\dl]*j|constraint")
# A string is a possible result of its argument, and not only compared, between these tokens.
_BEFORE_RESULT = ("(", ",", "then", "else")
_AFTER_RESULT = (")", ",", "|", "when", "else", "end")
_CHOOSING_FUNCTIONS = ("coalesce", "ifnull", "iif")
_TOKEN = re.compile(
    r"""
      --[^\n]* | /\*.*?(?:\*/|\Z)
    | ( '(?:[^']+|'')*+'? | "(?:[^"]+|"")*+"? | `(?:[^`]+|``)*+`? | \[[^]]*]? | [?:@$]?[\w$]+ | \S )
    """,
    re.VERBOSE | re.DOTALL,
)
_CALL = re.compile(r"(?:date|time|julianday|unixepoch|format|printf)\W{0,20}\(")


def may_be_newer(sql: str) -> bool:
    """Return whether a statement needs `find_newer_sql`, based on a quick text search."""
    text = sql.lower()
    return _CALL.search(text) is not None or ("drop" in text and "constraint" in text)


def find_newer_sql(connection: apsw.Connection, sql: str, values: Sequence[Value]) -> str | None:
    """Return an error message if a statement's text or values need a newer SQLite than rqlited's."""
    texts = [sql.lower(), *(value.lower() for value in values if isinstance(value, str))]
    if not any(map(_HINT.search, texts)):
        return None

    tokens = list(filter(None, _TOKEN.findall(sql)))
    for function, place, text in _string_arguments(tokens, values):
        is_modifier = function in _DATE_FUNCTIONS and place > (function == "strftime")
        if is_modifier and _NEW_MODIFIER.match(text):
            return (
                f"rqlited lacks the date modifiers 'end of' and 'weekday -N': {function}() is NULL"
            )

        is_format = function in _FORMAT_FUNCTIONS and place == 0
        if is_format and not {"j", "J"}.isdisjoint(_CONVERSION.findall(text)):
            return f"rqlited lacks %j and %J in {function}(): use json_quote()"

    match [_name(token) for token in tokens if token != ";"]:
        case ["alter", "table", *_, table, "drop", "constraint", name]:
            if _has_foreign_key(connection, table, name):
                return f"constraint may not be dropped: {name}"
    return None


@dataclass
class _Call:
    """An open parenthesis, and the argument of a function that its contents may become."""

    function: str = ""
    place: int = 0
    is_own: bool = True  # the parenthesis belongs to the function, so its commas count


def _string_arguments(tokens: list[str], values: Sequence[Value]) -> Iterator[tuple[str, int, str]]:
    """Yield (function, argument index, string) for the literals and values that calls may get."""
    calls = [_Call()]
    numbers: dict[str, int] = {}
    highest = 0

    for before, token, after in zip(["", *tokens], tokens, [*tokens[1:], ""], strict=False):
        call = calls[-1]
        value: Value = None
        if token == "(" and _name(before) in _BEFORE_RESULT + _CHOOSING_FUNCTIONS:
            calls.append(_Call(call.function, call.place, is_own=False))
        elif token == "(":
            calls.append(_Call(_name(before)))
        elif token == ")" and len(calls) > 1:
            calls.pop()
        elif token == "," and call.is_own:
            call.place += 1
        elif token[0] == "'":
            value = token[1:-1]
        elif token[0] in "?:@$":
            number = _parameter_number(token, numbers, highest)
            highest = max(highest, number)
            value = values[number - 1] if 0 < number <= len(values) else None

        is_result = before.lower() in _BEFORE_RESULT and after.lower() in _AFTER_RESULT
        if is_result and isinstance(value, str):
            yield call.function, call.place, value


def _parameter_number(token: str, numbers: dict[str, int], highest: int) -> int:
    if token == "?":
        return highest + 1
    if token[0] == "?" and token[1:].isdecimal():
        return int(token[1:].lstrip("0")[:9] or "0")
    return numbers.setdefault(token, highest + 1)


def _has_foreign_key(connection: apsw.Connection, table: str, name: str) -> bool:
    query = "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE"
    definition = connection.execute(query, [table]).get or ""
    words = [_name(token) for token in _TOKEN.findall(definition) if token]
    triples = set(zip(words, words[1:], words[2:], strict=False))
    return any(("constraint", name, keyword) in triples for keyword in ("foreign", "references"))


def _name(token: str) -> str:
    """Return a keyword or an identifier in lowercase, without its quotes."""
    if token.startswith(("'", '"', "`", "[")):
        quote = token[0]
        token = token[1:-1].replace(quote * 2, quote)
    return token.lower()
