"""The cursor of `connection.connection`, and the base class of Django's own cursor."""

import sqlite3
from collections.abc import Iterable
from functools import partial
from typing import Any, Self

import pyrqlite
from django_rqlite.converters import Columns, conversion_of
from pyrqlite import hooks
from pyrqlite.row import RowFactory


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
        self._convert_row, self._renamed = conversion_of(self.description or ())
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
