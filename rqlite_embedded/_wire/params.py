"""Parse and validate query strings."""

from functools import lru_cache
from urllib.parse import parse_qsl

from rqlite_embedded._wire.durations import parse_duration
from rqlite_embedded._wire.results import ResultFormat

_DURATIONS = ("timeout", "freshness", "db_timeout", "linearizable_timeout")
_CACHEABLE = 256


class ParameterError(ValueError):
    """The query string is invalid. The message is sent to the client."""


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
        errors = values.get("errors", "").lower()
        self.shape = ResultFormat("associative" in values, "blob_array" in values, errors)
        self.raft_index = "raft_index" in values

        self.level = values.get("level", "").lower()
        self.db_timeout = parse_duration(values.get("db_timeout", "0"))

    def __contains__(self, name: str) -> bool:
        return name in self.values

    def get(self, name: str) -> str:
        """Return the value of `name`, or "" if it is absent."""
        return self.values.get(name, "")

    def tables(self) -> list[str]:
        """Return the `tables` parameter as a list of names."""
        names = [part.strip() for part in self.get("tables").split(",")]
        return [name for name in names if name]


def parse_params(query: str) -> Params:
    """Parse a raw query string, or raise ParameterError."""
    # Clients reuse a few short query strings. Long strings containing SQL would only evict them.
    if len(query) <= _CACHEABLE:
        return _parse_cached(query)
    return _parse(query)


def _parse(query: str) -> Params:
    pairs = parse_qsl(query, keep_blank_values=True)
    return Params(dict(reversed(pairs)))  # the first value wins


_parse_cached = lru_cache(maxsize=128)(_parse)


def quote(text: str) -> str:
    """Double-quote and escape `text` as rqlited does in error messages."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _validate(values: dict[str, str]) -> None:
    if "freshness_strict" in values and "freshness" not in values:
        raise ParameterError("freshness_strict requires freshness")

    for name in _DURATIONS:
        if name not in values:
            continue
        try:
            parse_duration(values[name])
        except ValueError:
            raise ParameterError(f"{name} is not a valid duration") from None

    if values.get("q") == "":
        raise ParameterError("query parameter not set")
