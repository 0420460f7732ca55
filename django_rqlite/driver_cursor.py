"""`connection.connection` and its cursor, which is also the base class of Django's own cursor."""

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from operator import itemgetter
from typing import Any, NoReturn, Self

from django.db.backends.sqlite3.base import decoder
from django.utils.dateparse import parse_date, parse_datetime, parse_time

import pyrqlite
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

_USE_DEADLINE = "limit the duration of statements with the `deadline` option"
_USE_SERVER_EXTENSIONS = (
    'start every node with `-extensions-path` (see "Add an extension to a cluster" in the manual)'
)
_SERVER_DECIDES = "SQLite runs on the server, which chooses its own settings and limits"


class DriverCursor(pyrqlite.Cursor):
    """A cursor that adapts and converts values as `sqlite3` does for Django's SQLite backend."""

    _own_factory: RowFactory[Any] | None = None  # the application's
    _convert_row: RowFactory[Any] | None = None
    # The result's columns without their `[type]` suffixes, if they had any.
    _renamed: Columns | None = None

    @property
    def row_factory(self) -> RowFactory[Any] | None:
        """The result's converters, followed by the factory that the application has set."""
        if self._own_factory is None or self._convert_row is None:
            return self._own_factory or self._convert_row
        return partial(_convert_and_build, self._convert_row, self._own_factory)

    @row_factory.setter
    def row_factory(self, factory: Any) -> None:
        # `sqlite3.Row` accepts only the cursors of its own module.
        self._own_factory = pyrqlite.Row if factory is sqlite3.Row else factory

    @property
    def description(self) -> Any:
        """The result columns, or None if the last statement produced no result set."""
        description = super().description
        if description is None:
            return None
        return self._renamed or description

    def execute(self, operation: Any, parameters: Any = None, **options: Any) -> Self:
        """Run one statement, and return this cursor."""
        self._renamed = None
        super().execute(operation, hooks.sqlite3_parameters(parameters), **options)
        self._convert_row, self._renamed = _conversion_of(self.description or ())
        return self

    def executemany(self, operation: Any, seq_of_parameters: Iterable[Any], **options: Any) -> Self:
        """Run one statement for each set of parameters, and return this cursor."""
        adapted = hooks.sqlite3_parameter_sets(seq_of_parameters)
        return super().executemany(operation, adapted, **options)

    def stream(self, operation: Any, parameters: Any = None, **options: Any) -> Any:
        """Return an iterator over a query's rows, whose values are not converted."""
        self._convert_row = None
        self._renamed = None
        return super().stream(operation, hooks.sqlite3_parameters(parameters), **options)

    def fetchone(self) -> Any:
        """Return the next row; None after the last one, or if the statement returns no rows."""
        if self.description is None:
            return None
        return super().fetchone()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next rows; an empty list if the statement returns no rows."""
        if self.description is None:
            return []
        return super().fetchmany(size)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows; an empty list if the statement returns no rows."""
        if self.description is None:
            return []
        return super().fetchall()


def _convert_and_build(
    convert: RowFactory[Any], build: RowFactory[Any], cursor: Any, row: tuple[Any, ...]
) -> Any:
    return build(cursor, convert(cursor, row))


def _conversion_of(columns: Columns) -> tuple[RowFactory[Any] | None, Columns | None]:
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


def _unsupported(name: str, advice: str) -> Callable[..., NoReturn]:
    """Return a method that raises NotSupportedError with `advice`."""

    def method(*_: object, **__: object) -> NoReturn:
        raise pyrqlite.NotSupportedError(
            f"sqlite3's {name}() is not supported by Django's rqlite backend: {advice}"
        )

    return method


class DriverConnection(pyrqlite.Connection):
    """A driver connection that gives advice to packages that take it for a `sqlite3` connection."""

    _cursor_class = DriverCursor

    backup = _unsupported("backup", "use `pyrqlite backup`, or django-dbbackup's default connector")
    blobopen = _unsupported("blobopen", "read and write the whole value with SQL")
    deserialize = _unsupported("deserialize", "use `pyrqlite load`")
    enable_load_extension = _unsupported("enable_load_extension", _USE_SERVER_EXTENSIONS)
    getconfig = _unsupported("getconfig", _SERVER_DECIDES)
    getlimit = _unsupported("getlimit", _SERVER_DECIDES)
    interrupt = _unsupported("interrupt", _USE_DEADLINE)
    iterdump = _unsupported("iterdump", "use `pyrqlite backup`, and dump the copy with sqlite3")
    load_extension = _unsupported("load_extension", _USE_SERVER_EXTENSIONS)
    serialize = _unsupported("serialize", "use `pyrqlite backup`")
    set_authorizer = _unsupported("set_authorizer", "open a connection with `pyrqlite.sqlite3`")
    set_progress_handler = _unsupported("set_progress_handler", _USE_DEADLINE)
    set_trace_callback = _unsupported("set_trace_callback", "use Django's `execute_wrapper()`")
    setconfig = _unsupported("setconfig", _SERVER_DECIDES)
    setlimit = _unsupported("setlimit", _SERVER_DECIDES)
