"""Parameters and results as `sqlite3` treats them, with the adapters and converters that are registered there.

Any library of a program may have called the standard module. Those of the driver count where that has none.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from sqlite3 import PrepareProtocol, adapters, converters
from typing import Any

from pyrqlite import types
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._sql.parameters import Placeholders

# Before that version, `sqlite3` binds a sequence to named placeholders in their order.
_TAKES_SEQUENCE_FOR_NAMES = sys.version_info < (3, 14)


def adapted(placeholders: Placeholders, parameters: Any) -> Any:
    """Return the parameters after the adapters of `sqlite3`, and with None for NaN: SQLite stores NULL."""
    if isinstance(parameters, (str, bytes)):
        parameters = tuple(parameters)  # programs pass "5" for ("5",)
    names = placeholders.names
    if not placeholders.has_names or None in names:
        return adapt_values(placeholders.arrange(parameters))
    # `:a` and `@a` may get two values, which no mapping can hold.
    is_sequence = isinstance(parameters, (tuple, list)) and len(parameters) == len({*names}) == len(
        names
    )
    is_numeric = str(names[0]).isdecimal()
    if not (is_sequence and _TAKES_SEQUENCE_FOR_NAMES) or is_numeric:
        parameters = placeholders.arrange(parameters)
    return dict(zip(names, adapt_values(parameters), strict=True))


def adapt_values(values: Sequence[Any]) -> tuple[Any, ...]:
    """Apply the adapters of `sqlite3` to positional values, and replace NaN with None."""
    found = []
    for value in values:
        if adapter := adapters.get((type(value), PrepareProtocol)):
            value = adapter(value)
        found.append(None if isinstance(value, float) and value != value else value)
    return tuple(found)


def converters_of(
    columns: Sequence[tuple[str, str]], detect_types: int
) -> list[types.Converter | None]:
    """Return for each column the converter that `detect_types` asks for, or None."""
    known: Mapping[str, types.Converter] = {**types.converters, **converters}
    return [
        next(filter(None, map(known.get, types.converter_names(*column, detect_types))), None)
        for column in columns
    ]


def converted(cursor_result: CursorResult, detect_types: int) -> Sequence[tuple[Any, ...]]:
    """Return the rows of an outcome after the converters that `detect_types` asks for."""
    found = converters_of(cursor_result.columns or (), detect_types)
    if not any(found):
        return cursor_result.rows
    return [tuple(map(_convert, row, found)) for row in cursor_result.rows]


def _convert(value: types.Value, converter: types.Converter | None) -> Any:
    if converter is None:
        return value
    return None if value in ("", b"") else types.convert(value, converter)  # as in `sqlite3`
