"""What rows look like: `Row`, and the functions that are a `row_factory`.

A row is a tuple by default, so a program can reach its values only by position. A row factory turns that tuple
into something with names: a `Row` as in `sqlite3`, a dict, a named tuple, or an object of your own class.
"""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, SupportsIndex

from pyrqlite._cache import sized_cache

if TYPE_CHECKING:
    from typing import Protocol, Self

    # Type checkers bring this module with them. At run time no default is needed.
    from typing_extensions import TypeVar

    # The type of a row. Without a row factory it is Any, as in `sqlite3`.
    R = TypeVar("R", default=Any)

    class HasNames(Protocol):
        """What a row needs of its cursor."""

        @property
        def column_names(self) -> tuple[str, ...]: ...
else:
    from typing import TypeVar

    R = TypeVar("R")

__all__ = ["Row", "class_row", "dict_row", "namedtuple_row", "scalar_row"]

T = TypeVar("T")
# Called with the cursor and the values of a row.
RowFactory = Callable[[Any, tuple[Any, ...]], R]


class Row(tuple[Any, ...]):
    """A tuple that can be asked by name too, in any case, as `sqlite3.Row` can.

    Use it as `connection.row_factory = pyrqlite.Row`. Where two columns have one name, the first is found.
    """

    _names: tuple[str, ...]

    def __new__(cls, cursor: HasNames, values: tuple[Any, ...], /) -> Self:
        row = super().__new__(cls, values)
        row._names = cursor.column_names
        return row

    def __reduce__(self) -> tuple[object, ...]:
        return _restored, (type(self), self._names, tuple(self))

    def keys(self) -> list[str]:
        """The names of the columns."""
        return list(self._names)

    def values(self) -> list[Any]:
        """The values, in the order of the columns."""
        return list(self)

    def items(self) -> list[tuple[str, Any]]:
        """The names with their values."""
        return list(zip(self._names, self, strict=True))

    def get(self, name: str, default: Any = None) -> Any:
        """Return the value of a column, or the default if there is no such column."""
        try:
            return self[name]
        except IndexError:
            return default

    def __getitem__(self, key: SupportsIndex | slice | str, /) -> Any:
        if not isinstance(key, str):
            return super().__getitem__(key)
        for name, value in zip(self._names, self, strict=True):
            if name == key or (name.lower() == key.lower() and (name + key).isascii()):
                return value
        raise IndexError(f"No item with the key {key!r}. The columns are {', '.join(self._names)}")

    def __eq__(self, other: object) -> bool:
        """Compare the values, and with another `Row` the names too."""
        if isinstance(other, Row) and self._names != other._names:
            return False
        return super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = tuple.__hash__

    def __repr__(self) -> str:
        pairs = zip(self._names, self, strict=True)
        return f"<Row {', '.join(f'{name}={value!r}' for name, value in pairs)}>"


class _ColumnNames:
    """A cursor as far as a row asks for one."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self.column_names = names


def _restored(kind: type[Row], names: tuple[str, ...], values: tuple[Any, ...]) -> Row:
    return kind(_ColumnNames(names), values)


def dict_row(cursor: HasNames, values: tuple[Any, ...], /) -> dict[str, Any]:
    """Return a row as a dictionary. Where two columns have one name, the last one counts."""
    return dict(zip(cursor.column_names, values, strict=True))


def namedtuple_row(cursor: HasNames, values: tuple[Any, ...], /) -> Any:
    """Return a row as a named tuple. A column whose name cannot be an attribute has its number: `_0`, `_1`."""
    return _namedtuple(cursor.column_names)._make(values)


@sized_cache
def _namedtuple(names: tuple[str, ...]) -> Any:
    return namedtuple("Row", names, rename=True)


def scalar_row(cursor: HasNames, values: tuple[Any, ...], /) -> Any:
    """Return the first value of a row."""
    return values[0]


def class_row(make: Callable[..., T]) -> RowFactory[T]:
    """Return a row factory that calls `make`, such as a dataclass, with the columns as keywords."""

    def make_row(cursor: HasNames, values: tuple[Any, ...], /) -> T:
        return make(**dict(zip(cursor.column_names, values, strict=True)))

    return make_row
