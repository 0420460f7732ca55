"""Apply the application's `sqlite3` adapters and converters in Django and `sqlite+rqlite://`.

The first entry that exists applies:

1. the application's entry in the driver's registry;
2. its entry in the registry of `sqlite3`;
3. the default of the driver or of Django.

Python and a few libraries register entries with `sqlite3` too. These do not count, because an import
would otherwise change the format in which an application has been storing its values.
"""

import datetime
import decimal
import math
import sqlite3
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from pyrqlite import types
from pyrqlite._engine.parameter_source import AdaptedSets
from pyrqlite.types import Adapter, Converter

_LIBRARIES = ("sqlite3.dbapi2", "django.db.backends.sqlite3.base", "pandas.io.sql", "peewee")
_LIBRARY_TYPES = (datetime.date, datetime.datetime, datetime.time, decimal.Decimal)
_LIBRARY_NAMES = ("DATE", "DATETIME", "TIME", "TIMESTAMP")


class _Selection[K]:
    """The result of `select`, which is computed again only after one of the `registries` changes."""

    def __init__(self, select: Callable[[], dict[K, Any]], *registries: dict[Any, Any]) -> None:
        self._select = select
        self._registries = registries
        self._cached: tuple[object, dict[K, Any]] = (None, {})

    def get(self) -> dict[K, Any]:
        copies, selected = self._cached
        if copies != self._registries:
            copies = tuple(map(dict, self._registries))
            selected = self._select()
            self._cached = (copies, selected)
        return selected


def _is_of_library(function: object) -> bool:
    return getattr(function, "__module__", None) in _LIBRARIES


def _select_adapters() -> dict[type, Adapter]:
    selected: dict[type, Adapter] = {}
    for (kind, protocol), adapter in dict(sqlite3.adapters).items():
        if protocol is not types.PrepareProtocol:
            continue
        if types.adapters.get(kind) is not types.DEFAULT_ADAPTERS.get(kind):
            continue
        if kind in _LIBRARY_TYPES and (adapter is str or _is_of_library(adapter)):
            continue

        selected[kind] = adapter
    return selected


def _select_converters() -> dict[str, Converter]:
    selected: dict[str, Converter] = {}
    for name, converter in dict(sqlite3.converters).items():
        if name in _LIBRARY_NAMES and _is_of_library(converter):
            continue
        if name == "BOOL" and getattr(converter, "__self__", None) == b"1":  # Django's b"1".__eq__
            continue
        selected[name] = converter

    for name, converter in dict(types.converters).items():
        if converter is not types.DEFAULT_CONVERTERS.get(name):
            selected[name] = converter
    return selected


# Returns the `sqlite3` adapters that apply. The driver looks up its own when it binds a value.
application_adapters = _Selection(_select_adapters, sqlite3.adapters, types.adapters).get
# Returns the application's converters from both registries, by upper-case name.
application_converters = _Selection(_select_converters, sqlite3.converters, types.converters).get


def sqlite3_parameter_sets(parameter_sets: Iterable[Any]) -> Iterable[Any]:
    """Apply `sqlite3_parameters` to each parameter set of `executemany`, as it is read."""
    if not application_adapters():
        return parameter_sets
    return AdaptedSets(sqlite3_parameters, parameter_sets)


def sqlite3_parameters(parameters: Any) -> Any:
    """Apply the application's `sqlite3` adapters."""
    adapters = application_adapters()
    if not adapters:
        return parameters

    def adapt(value: object) -> object:
        adapter = adapters.get(type(value))
        if adapter is None:
            return value
        return types.to_sqlite_type(adapter(value))

    return _map_values(adapt, parameters)


def without_nan(parameters: Any) -> Any:
    """Turn NaN into NULL, as SQLite does."""
    return _map_values(_none_for_nan, parameters)


def _none_for_nan(value: object) -> object:
    if isinstance(value, float) and math.isnan(value):
        return None
    return value


def _map_values(function: Callable[[object], object], parameters: Any) -> Any:
    if isinstance(parameters, Mapping):
        mapped = {name: function(value) for name, value in parameters.items()}
        if hasattr(parameters, "__missing__"):  # such as a defaultdict
            return ChainMap(mapped, parameters)  # type: ignore[arg-type]
        return mapped
    if isinstance(parameters, str | bytes) or not hasattr(parameters, "__getitem__"):
        return parameters  # the driver accepts None, and reports a wrong type
    return list(map(function, parameters))


def sqlite3_converter(
    name: str, declared: str, detect_types: int, defaults: Mapping[str, Converter]
) -> Converter | None:
    """Return a column's converter, or None. The application's converters precede `defaults`."""
    return converter_in({**defaults, **application_converters()}, name, declared, detect_types)


def converter_in(
    converters: Mapping[str, Converter], name: str, declared: str, detect_types: int
) -> Converter | None:
    """Return a column's converter, or None. As in `sqlite3`, an empty value converts to None."""
    for type_name in types.converter_names(name, declared, detect_types):
        converter = converters.get(type_name)
        if converter is not None:
            return partial(_convert_unless_empty, converter)
    return None


def _convert_unless_empty(converter: Converter, data: bytes) -> Any:
    return converter(data) if data else None
