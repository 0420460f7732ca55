"""Parse and validate query strings as rqlited does."""

from __future__ import annotations

import re
from functools import lru_cache
from urllib.parse import unquote_to_bytes

from .durations import parse_duration
from .results import ResultFormat
from .values import replace_invalid_utf8

_BAD_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_INTEGER = re.compile(r"[+-]?[0-9]+")
_DURATIONS = ("timeout", "freshness", "db_timeout", "linearizable_timeout")
_INTEGERS = ("retries", "trailing_logs")
_LEVELS = frozenset(("none", "weak", "linearizable", "strong", "auto"))
_CACHEABLE = 256


class ParameterError(ValueError):
    """The query string or path is invalid. The message is sent to the client."""


class Params:
    """A request's query parameters.

    A flag such as `pretty` is true if it is present, whatever its value. If a parameter is
    repeated, its first value is used.
    """

    def __init__(self, values: dict[str, str]) -> None:
        _validate(values)
        self.values = values
        self.pretty = "pretty" in values
        self.timings = "timings" in values
        self.transaction = "transaction" in values
        self.shape = ResultFormat("associative" in values, "blob_array" in values)
        self.raft_index = "raft_index" in values
        level = values.get("level", "").lower()
        self.level = level if level in _LEVELS else "weak"
        self.db_timeout = self.duration("db_timeout", 0.0)

    def __contains__(self, name: str) -> bool:
        return name in self.values

    def get(self, name: str) -> str:
        """Return the value of `name`, or "" if it is absent."""
        return self.values.get(name, "")

    def duration(self, name: str, default: float) -> float:
        """Return the duration parameter `name` in seconds, or `default` if it is absent."""
        text = self.values.get(name)
        return default if text is None else parse_duration(text)

    def tables(self) -> list[str]:
        """Return the `tables` parameter as a list of names."""
        return [name for part in self.get("tables").split(",") if (name := part.strip())]


def parse_params(query: str) -> Params:
    """Parse a raw query string, or raise ParameterError."""
    # Clients reuse a few short query strings. Long strings containing SQL would only evict them.
    return _parse_cached(query) if len(query) <= _CACHEABLE else _parse(query)


def _parse(query: str) -> Params:
    if ";" in query:
        raise ParameterError("invalid semicolon separator in query")
    values: dict[str, str] = {}
    for pair in filter(None, query.split("&")):
        key, _, value = pair.partition("=")
        values.setdefault(unescape(key), unescape(value))
    return Params(values)


_parse_cached = lru_cache(maxsize=128)(_parse)


def unescape(text: str, *, plus: bool = True) -> str:
    """Decode percent-escapes. Raises ParameterError if an escape is malformed."""
    if plus and "+" in text:
        text = text.replace("+", " ")
    if "%" not in text and text.isascii():
        return text
    # HTTP request lines are decoded as Latin-1, but in-process callers may pass any string.
    raw = text.encode("latin-1" if max(text) < "\u0100" else "utf-8", "replace")
    bad = _BAD_ESCAPE.search(raw)
    if bad is not None:
        shown = raw[bad.start() : bad.start() + 3].decode("latin-1")
        raise ParameterError(f"invalid URL escape {quote(shown)}")
    return replace_invalid_utf8(unquote_to_bytes(raw))


def quote(text: str) -> str:
    """Double-quote and escape `text` as rqlited does in error messages."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _validate(values: dict[str, str]) -> None:
    if "freshness_strict" in values and "freshness" not in values:
        raise ParameterError("freshness_strict requires freshness")
    for name in filter(values.__contains__, _DURATIONS):
        try:
            parse_duration(values[name])
        except ValueError:
            raise ParameterError(f"{name} is not a valid duration") from None
    for name in _INTEGERS:
        if name in values and not _is_int64(values[name]):
            raise ParameterError(f"{name} is not a valid integer")
    if values.get("q") == "":
        raise ParameterError("query parameter not set")


def _is_int64(text: str) -> bool:
    # Longer digit strings overflow anyway, and Python refuses to convert very long ones.
    return (
        _INTEGER.fullmatch(text) is not None
        and len(text.lstrip("+-0")) < 20
        and -(2**63) <= int(text) < 2**63
    )
