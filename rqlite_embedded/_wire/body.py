"""Parse JSON request bodies, matching rqlited's type conversions and error messages."""

import json
import re
from contextlib import suppress
from math import isfinite
from typing import Any, NamedTuple, NoReturn

from rqlite_embedded._wire.params import quote
from rqlite_embedded._wire.values import Value, replace_invalid_utf8

_SURROGATE = re.compile("[\ud800-\udfff]")
_BYTES = frozenset(range(256))
_MIN_INTEGER = -(2**63)
_MAX_INTEGER = 2**63 - 1


class BodyError(Exception):
    """The request body is invalid. The message is sent to the client."""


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


def parse_body(body: bytes) -> list[RequestStatement]:
    """Return the statements in `body`, or raise BodyError."""
    text = replace_invalid_utf8(body).strip(" \t\n\r")
    has_surrogates = "\\ud" in text or "\\uD" in text

    try:
        items, end = _DECODER.raw_decode(text)
        if items is None:
            items = []
        if type(items) is not list or end < len(text):
            raise BodyError("invalid request")
        if has_surrogates:
            items = map(_fix_surrogates, items)
        statements = [_statement(item) for item in items]
    except ValueError, RecursionError:
        raise BodyError("invalid JSON body") from None

    if not statements:
        raise NoStatements("no statements")
    return statements


def _statement(item: Any) -> RequestStatement:
    if type(item) is str:
        return RequestStatement(item)
    if type(item) is not list or not item or type(item[0]) is not str:
        raise BodyError("invalid request")

    has_named_arguments = dict in map(type, item)
    if not has_named_arguments:
        positional = [_argument(value) for value in item[1:]]
        return RequestStatement(item[0], tuple(positional))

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
        return _text_or_blob(value) if "'" in value else value
    if kind is int:
        return value if _MIN_INTEGER <= value <= _MAX_INTEGER else _float(value)
    if kind is float:
        return _float(value)

    if value is None:
        return None
    if kind is bool:
        return int(value)
    if kind is list and set(map(type, value)) <= {int} and set(value) <= _BYTES:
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
    is_quoted = len(literal) > 2 and literal.startswith(("x'", "X'")) and literal.endswith("'")
    if not is_quoted:
        return text

    digits = literal[2:-1]
    with suppress(ValueError):
        data = bytes.fromhex(digits)
        if len(data) * 2 == len(digits):  # fromhex() skips whitespace, which is invalid here
            return data
    return text


def _fix_surrogates(value: Any) -> Any:
    """Recursively replace lone surrogates in strings with U+FFFD."""
    if type(value) is list:
        return [_fix_surrogates(element) for element in value]
    if type(value) is dict:
        return {_fix_surrogates(name): _fix_surrogates(element) for name, element in value.items()}
    if type(value) is str:
        return _SURROGATE.sub("\ufffd", value)
    return value
