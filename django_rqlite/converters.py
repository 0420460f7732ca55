"""Convert result values by their column's type, as `sqlite3` does for Django's SQLite backend."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import Any

from django.db.backends.sqlite3.base import decoder
from django.utils.dateparse import parse_date, parse_datetime, parse_time

from pyrqlite import PARSE_COLNAMES, PARSE_DECLTYPES, hooks
from pyrqlite.row import RowFactory
from pyrqlite.types import column_name, convert, converter_names

type Columns = Sequence[tuple[Any, ...]]  # as in `cursor.description`

_DETECT_TYPES = PARSE_DECLTYPES | PARSE_COLNAMES
_PARSERS: dict[str, Callable[[str], Any]] = {
    "BOOL": "1".__eq__,
    "DATE": parse_date,
    "TIME": parse_time,
    "DATETIME": parse_datetime,
    "TIMESTAMP": parse_datetime,
}
_DEFAULTS = {name: decoder(parse) for name, parse in _PARSERS.items()}
_NAME = itemgetter(0)
_DECLARED_TYPE = itemgetter(1)


def conversion_of(columns: Columns) -> tuple[RowFactory[Any] | None, Columns | None]:
    """Return the row factory for a result, and its columns without `[type]` if a name has one."""
    has_type_in_name = "[" in "".join(map(_NAME, columns))
    if not (has_type_in_name or hooks.application_converters()):
        # Column names would make a poor cache key, because an unnamed column has its whole
        # expression as its name.
        return _default_factory(tuple(map(_DECLARED_TYPE, columns))), None

    renamed = None
    if has_type_in_name:
        renamed = tuple((column_name(name, _DETECT_TYPES), *rest) for name, *rest in columns)
    return _custom_factory(columns), renamed


@lru_cache(maxsize=256)
def _default_factory(types: tuple[object, ...]) -> RowFactory[Any] | None:
    """Return a row factory that converts booleans, dates and times, or None if none is needed."""
    parsers = [_parser(str(declared or "")) for declared in types]
    if not any(parsers):
        return None

    def convert_row(cursor: object, row: tuple[Any, ...]) -> tuple[Any, ...]:
        values = []
        for value, parse in zip(row, parsers, strict=True):
            if parse is not None and value is not None:
                text = value.decode() if type(value) is bytes else str(value)
                value = parse(text) if text else None
            values.append(value)
        return tuple(values)

    return convert_row


def _parser(declared: str) -> Callable[[str], Any] | None:
    return _PARSERS.get(next(converter_names("", declared, PARSE_DECLTYPES), ""))


def _custom_factory(columns: Columns) -> RowFactory[Any] | None:
    """Return a row factory that also knows `[type]` names and the application's converters."""
    converters = [
        hooks.sqlite3_converter(name, str(declared or ""), _DETECT_TYPES, _DEFAULTS)
        for name, declared, *_ in columns
    ]
    if not any(converters):
        return None

    def convert_row(cursor: object, row: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(
            value if converter is None else convert(value, converter)
            for value, converter in zip(row, converters, strict=True)
        )

    return convert_row
