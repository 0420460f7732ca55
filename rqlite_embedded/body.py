"""Parse JSON request bodies, matching rqlited's type conversions and error messages."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from itertools import count
from math import inf, isfinite
from typing import Any, NamedTuple, NoReturn

from .params import quote
from .values import Value, replace_invalid_utf8

_LONG = 1 << 16
_WINDOWS = (1 << 10, 1 << 17)  # characters per decoder call, tried in order
_START = re.compile(r"\[[ \t\n\r]*(?P<end>\])?")
_NEXT = re.compile(r"[ \t\n\r]*+(?:,[ \t\n\r]*|(?P<end>\]))")
_MARK = re.compile(r"[ \t\n\r]*+([]},:]?)[ \t\n\r]*")
_NUMBERS = re.compile(r"([ \t\n\r]*+[0-9][0-9, \t\n\r]{0,65536})([],])")
_FORM = re.compile(r"\[(?:v(?:,v)*+)?\]|\{(?:v:v(?:,v:v)*+)?\}")
_SURROGATE = re.compile("[\ud800-\udfff]")
_PARSING = threading.Lock()  # parsing large bodies in parallel costs memory and saves no time
_BYTES = frozenset(range(256))
_MIN_INTEGER, _MAX_INTEGER = -(2**63), 2**63 - 1


class BodyError(Exception):
    """The request body is invalid. The message is sent to the client."""


class TooLarge(BodyError):
    """The body has too many statements, or a statement has too many arguments."""


class NoStatements(BodyError):
    """The body is an empty list."""


class RequestStatement(NamedTuple):
    """An SQL string and its arguments.

    `names` holds the name of each item in `args`, or "" for a positional argument. `names` may be
    empty if all arguments are positional. If an argument has an invalid name, `binding_error` holds
    the error to report when the statement runs.
    """

    sql: str
    args: tuple[Value, ...] = ()
    names: tuple[str, ...] = ()
    binding_error: str = ""


def _refuse_constant(text: str) -> NoReturn:
    raise ValueError(text)


_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)


def parse_body(body: bytes, max_statements: float) -> list[RequestStatement]:
    """Return the statements in `body`, ignoring any data after the JSON list.

    Raises BodyError if the body is invalid.
    """
    text = replace_invalid_utf8(body).lstrip(" \t\n\r")
    has_surrogates = "\\ud" in text or "\\uD" in text
    statements: list[RequestStatement] = []
    try:
        with _PARSING if len(text) > _LONG and max_statements != inf else nullcontext():
            for item in _items(text, max_statements):
                if len(statements) >= max_statements:
                    raise TooLarge(f"too many statements: the limit is {max_statements}")
                statements.append(_statement(_clean(item) if has_surrogates else item))
    except (ValueError, RecursionError):
        raise BodyError("invalid JSON body") from None
    if not statements:
        raise NoStatements("no statements")
    return statements


def _items(text: str, limit: float) -> Iterator[Any]:
    """Yield the items of a JSON list.

    A long list is decoded one item at a time. The decoder holds the GIL, so decoding the whole list
    at once would block other threads.
    """
    if len(text) < _LONG or not text.startswith("["):
        parsed, _ = _DECODER.raw_decode(text[:_LONG])
        if type(parsed) is not list:
            raise BodyError("invalid request")
        yield from parsed
        return
    mark = _START.match(text)
    while mark and not mark["end"]:
        item, position = _item(text, mark.end(), limit)
        yield item
        mark = _NEXT.match(text, position)
    if not mark:
        raise ValueError("neither a comma nor the end of the list")


def _item(text: str, start: int, limit: float) -> tuple[Any, int]:
    """Decode the JSON value at `start`, and return it with its end offset."""
    if limit == inf or text.startswith('"', start):
        return _DECODER.raw_decode(text, start)
    for size in _WINDOWS:
        with suppress(ValueError):
            item, length = _DECODER.raw_decode(text[start : start + size])
            return item, start + length
    return _long_value(text, start, count(limit + 1, -1))


def _long_value(text: str, start: int, left: Iterator[float]) -> tuple[Any, int]:
    """Decode the large JSON value at `start` piece by piece. Return `(value, end offset)`.

    `left` is a countdown that advances once per decoded value. TooLarge is raised when it drops
    below zero. A list of bytes that represents a BLOB counts as one value.
    """
    if next(left) < 0:
        raise TooLarge("too many arguments in one statement")
    if not text.startswith(("[", "{"), start):
        return _DECODER.raw_decode(text, start)
    blob, end = bytearray(), start + 1
    while text[start] == "[" and (numbers := _NUMBERS.match(text, end)):
        blob.extend(json.loads(f"[{numbers[1]}]"))
        end = numbers.end()
        if numbers[2] == "]":
            return bytes(blob), end
    values, marks, end = [], "", start + 1
    while (mark := _MARK.match(text, end)) and mark[1] not in ("]", "}"):
        value, end = _long_value(text, mark.end(), left)
        values.append(value)
        marks += mark[1] + "v"
    if not mark or not _FORM.fullmatch(text[start] + marks + mark[1]):
        raise ValueError("neither a list nor an object")
    if mark[1] == "}" and {*map(type, values[::2])} - {str}:
        raise ValueError("a name is not a string")
    pairs = zip(values[::2], values[1::2], strict=True)
    return values if mark[1] == "]" else dict(pairs), mark.end()


def _statement(item: Any) -> RequestStatement:
    if type(item) is str:
        return RequestStatement(item)
    if type(item) is not list or not item or type(item[0]) is not str:
        raise BodyError("invalid request")
    if dict not in map(type, item):
        return RequestStatement(item[0], tuple([_argument(value) for value in item[1:]]))
    args: list[Value] = []
    names: list[str] = []
    binding_error = ""
    for value in item[1:]:
        pairs = value if type(value) is dict else {"": value}
        for name, argument in pairs.items():
            args.append(_argument(argument))
            names.append(name)
            if name and not name[0].isalpha() and not binding_error:
                binding_error = f"name {quote(name)} does not begin with a letter"
    return RequestStatement(item[0], tuple(args), tuple(names), binding_error)


def _argument(value: Any) -> Value:
    kind = type(value)
    if kind is str:
        return value if "'" not in value else _text_or_blob(value)
    if kind is int:
        return value if _MIN_INTEGER <= value <= _MAX_INTEGER else _float(value)
    if kind is float:
        return _float(value)
    if value is None:
        return None
    if kind is bool:
        return int(value)
    if kind is bytes or (kind is list and {*map(type, value)} <= {int} and {*value} <= _BYTES):
        return bytes(value)
    raise BodyError("unsupported type: a BLOB is a list of numbers from 0 to 255")


def _float(value: float) -> float:
    with suppress(OverflowError):
        if isfinite(value):
            return float(value)
    raise BodyError("invalid number")


def _text_or_blob(text: str) -> str | bytes:
    """Decode a hexadecimal literal such as x'00ff' to bytes. Return other strings unchanged."""
    literal = text.strip()
    if len(literal) > 2 and literal[:2] in ("x'", "X'") and literal.endswith("'"):
        digits = literal[2:-1]
        with suppress(ValueError):
            if len(data := bytes.fromhex(digits)) * 2 == len(digits):
                return data
    return text


def _clean(value: Any) -> Any:
    """Recursively replace lone surrogates in strings with U+FFFD."""
    if type(value) is list:
        return [_clean(element) for element in value]
    if type(value) is dict:
        return {_clean(name): _clean(element) for name, element in value.items()}
    return _SURROGATE.sub("\ufffd", value) if type(value) is str else value
