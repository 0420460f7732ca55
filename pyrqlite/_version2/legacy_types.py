"""pyrqlite 2 compatible adapters and converters. New code should use `pyrqlite.types`.

Version 2 converters received times and booleans that rqlited had already reformatted. The driver
now reads values as stored, so this module reproduces rqlited's formatting before converting.
"""

import re
from collections.abc import Callable, Iterator, MutableMapping
from datetime import UTC, date, datetime, timedelta
from functools import partial
from typing import Any

from pyrqlite import types
from pyrqlite.types import register_adapter

type Converter = Callable[[Any], Any]

_TIMES = {"DATE", "DATETIME", "TIMESTAMP"}
# These converters apply without `detect_types` and receive Python values. Others receive bytes.
_NATIVE = {"BOOL", "FLOAT", "INTEGER", "NULL", "NUMBER", "REAL", *_TIMES}
# The time formats that rqlited recognizes. Python's parser accepts more, such as `2024-W05`, and
# drops nanoseconds.
_TIME = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6}(\d*))?)?(?:Z|[+-]\d\d:\d\d)?)?"
)


class _Adapters(MutableMapping[tuple[type, type], types.Adapter]):
    """A view of the driver's adapters with `sqlite3`-style `(type, PrepareProtocol)` keys."""

    def __getitem__(self, key: tuple[type, type]) -> types.Adapter:
        return types.adapters[key[0]]

    def __setitem__(self, key: tuple[type, type], adapter: types.Adapter) -> None:
        register_adapter(key[0], adapter)

    def __delitem__(self, key: tuple[type, type]) -> None:
        del types.adapters[key[0]]

    def __iter__(self) -> Iterator[tuple[type, type]]:
        return ((type_, types.PrepareProtocol) for type_ in types.adapters)

    def __len__(self) -> int:
        return len(types.adapters)


def _to_bool(value: Any) -> Any:
    return bool(value) if isinstance(value, int) else value


def _to_float(value: Any) -> Any:
    return float(value) if isinstance(value, int) else value


def _to_date(text: str) -> date:
    return datetime.fromisoformat(text).date()


adapters = _Adapters()
converters: dict[str, Converter] = {
    "BOOL": _to_bool,
    "FLOAT": _to_float,
    "DATE": _to_date,
    "DATETIME": lambda text: text.removesuffix("Z").replace("T", " "),
    "TIMESTAMP": lambda text: datetime.fromisoformat(text.removesuffix("Z")),
}


def register_converter(type_string: str, function: Converter) -> None:
    """Register a converter for a column type on `dbapi2` connections. It is not called for NULL."""
    converters[type_string.upper()] = function


def column_converter(name: str, declared: str, detect_types: int) -> Converter | None:
    """Return a column's converter, or None if its values need no conversion."""
    candidates = list(types.converter_names(name, declared, detect_types))
    if declared.upper() in _NATIVE:
        candidates.append(declared.upper())

    type_name = next((candidate for candidate in candidates if candidate in converters), None)
    if type_name is None:
        return _to_bool if declared.upper() == "BOOLEAN" else None
    if type_name in _TIMES:
        return partial(_convert_time, converter=converters[type_name])
    if type_name in _NATIVE:
        return converters[type_name]
    return partial(types.convert, converter=converters[type_name])


def _convert_time(value: Any, converter: Converter) -> Any:
    """Format a stored time as rqlited would, pass it to `converter` and return the result.

    rqlited's format looks like `2024-01-02T03:04:05.6Z`. If `value` is not a time, it is returned
    unchanged and `converter` is not called.
    """
    nanoseconds = ""
    try:
        if isinstance(value, int):
            # As in rqlited, the size of the number decides whether it is in seconds.
            milliseconds = value if abs(value) > 10**12 else value * 1000
            time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds)
        elif match := _TIME.fullmatch(value):
            time = datetime.fromisoformat(value)
            nanoseconds = match[1] or ""
        else:
            return value
    except TypeError, ValueError, OverflowError:
        return value

    text = time.isoformat(timespec="microseconds")
    zone_start = len("2024-01-02T03:04:05.678901")
    local = text[:zone_start] + nanoseconds
    local = local.rstrip("0").rstrip(".")
    zone = text[zone_start:] if time.utcoffset() else "Z"
    return converter(local + zone)
