"""Row factories.

Rows are tuples by default. A row factory converts each tuple to another type: an `sqlite3`-style
`Row`, a dict, a named tuple or an instance of your own class.
"""

from collections import namedtuple
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Protocol, Self, SupportsIndex, TypeVar

from pyrqlite._runtime.cache import sized_cache

__all__ = ["Row", "class_row", "dict_row", "namedtuple_row", "scalar_row"]

# The type of a row. Without a row factory it is Any, as in `sqlite3`. It is not a type parameter,
# because `get_type_hints` cannot find a class's parameters in a method's string annotations.
R = TypeVar("R", default=Any)


class HasNames(Protocol):
    """The part of the cursor interface that row factories use."""

    @property
    def column_names(self) -> tuple[str, ...]: ...


# Called with the cursor and the values of a row.
RowFactory = Callable[[Any, tuple[Any, ...]], R]


class Row(tuple[Any, ...]):
    """A tuple that also supports case-insensitive lookup by column name, like `sqlite3.Row`.

    If columns share a name, lookup returns the first. An unknown name raises `IndexError`.

    Example:
        >>> connection = pyrqlite.connect(":memory:", row_factory=pyrqlite.Row)
        >>> row = connection.execute("SELECT 'Vega' AS name, 25 AS distance").fetchone()
        >>> row["name"], row[1]
        ('Vega', 25)
        >>> connection.close()
    """

    _names: tuple[str, ...]

    def __new__(cls, cursor: HasNames, values: tuple[Any, ...], /) -> Self:
        row = super().__new__(cls, values)
        row._names = cursor.column_names
        return row

    def __reduce__(self) -> tuple[object, ...]:
        return _restored, (type(self), self._names, tuple(self))

    def keys(self) -> list[str]:
        """Return the column names."""
        return list(self._names)

    def values(self) -> list[Any]:
        """Return the values in column order."""
        return list(self)

    def items(self) -> list[tuple[str, Any]]:
        """Return `(name, value)` pairs in column order."""
        return list(zip(self._names, self, strict=True))

    def get(self, name: str, default: Any = None) -> Any:
        """Return the value of the column `name`, or `default` if there is no such column."""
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
        """Compare the values, and also the column names if `other` is a `Row`."""
        if isinstance(other, Row) and self._names != other._names:
            return False
        return super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = tuple.__hash__

    def __repr__(self) -> str:
        pairs = zip(self._names, self, strict=True)
        fields = ", ".join(f"{name}={value!r}" for name, value in pairs)
        return f"<Row {fields}>"


def _restored(kind: type[Row], names: tuple[str, ...], values: tuple[Any, ...]) -> Row:
    return kind(SimpleNamespace(column_names=names), values)


def dict_row(cursor: HasNames, values: tuple[Any, ...], /) -> dict[str, Any]:
    """Return a row as a dict keyed by column name. If columns share a name, the last wins.

    Example:
        >>> connection = pyrqlite.connect(":memory:", row_factory=pyrqlite.dict_row)
        >>> connection.execute("SELECT 'Vega' AS name").fetchone()
        {'name': 'Vega'}
        >>> connection.close()
    """
    return dict(zip(cursor.column_names, values, strict=True))


def namedtuple_row(cursor: HasNames, values: tuple[Any, ...], /) -> Any:
    """Return a row as a named tuple. Invalid field names become positional: `_0`, `_1`, etc.

    Example:
        >>> connection = pyrqlite.connect(":memory:", row_factory=pyrqlite.namedtuple_row)
        >>> connection.execute("SELECT 'Vega' AS name").fetchone().name
        'Vega'
        >>> connection.close()
    """
    return _namedtuple(cursor.column_names)._make(values)


@sized_cache
def _namedtuple(names: tuple[str, ...]) -> Any:
    return namedtuple("Row", names, rename=True)


def scalar_row(cursor: HasNames, values: tuple[Any, ...], /) -> Any:
    """Return only the value in a row's first column.

    Example:
        >>> connection = pyrqlite.connect(":memory:", row_factory=pyrqlite.scalar_row)
        >>> connection.execute("VALUES (1), (2)").fetchall()
        [1, 2]
        >>> connection.close()
    """
    return values[0]


def class_row[T](make: Callable[..., T]) -> RowFactory[T]:
    """Return a row factory that builds instances of a class.

    Args:
        make: A dataclass or other callable that accepts each column as a keyword argument.

    Example:
        >>> from dataclasses import dataclass
        >>> @dataclass
        ... class Star:
        ...     name: str
        >>> connection = pyrqlite.connect(":memory:", row_factory=pyrqlite.class_row(Star))
        >>> connection.execute("SELECT 'Vega' AS name").fetchone()
        Star(name='Vega')
        >>> connection.close()
    """

    def make_row(cursor: HasNames, values: tuple[Any, ...], /) -> T:
        return make(**dict(zip(cursor.column_names, values, strict=True)))

    return make_row
