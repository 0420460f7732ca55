"""Stand-ins for `sqlite3.Connection` and `sqlite3.Cursor`. An object of them is on a file, or on a cluster.

Programs subclass the standard classes, and call their methods by name: `sqlite3.Cursor.execute(self, ...)`. So each
method here passes the call on, to the C class or to an object of the driver. That object is apart, so that no
attribute of a subclass can collide with one of the driver.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Callable
from functools import cache
from types import MethodDescriptorType, WrapperDescriptorType
from typing import TYPE_CHECKING, Any

from pyrqlite._facade.c_base_classes import (
    OfDriver,
    StandardConnection,
    StandardCursor,
    init_connection,
)
from pyrqlite._facade.database_paths import DatabaseName, redirected_path
from pyrqlite._fork_safety import fork_barrier

if TYPE_CHECKING:
    from pyrqlite._facade import sqlite3_connection as driver
    from pyrqlite._facade import sqlite3_cursor as driver_cursor


@cache
def _module(name: str) -> Any:
    """Return a module of this package that needs the driver. The first connection to a cluster imports it."""
    with fork_barrier():
        from importlib import import_module

        return import_module(f"{__package__}.{name}")


def _passes_on(cls: type[Any]) -> type[Any]:
    """Give a stand-in the methods and attributes of its C class that it does not have yet."""
    for name, member in vars(cls.__mro__[1]).items():
        if name in vars(cls) or (name.startswith("_") and name not in _SPECIAL_METHODS):
            continue
        if isinstance(member, MethodDescriptorType | WrapperDescriptorType):
            setattr(cls, name, _method(name, member))
        elif not name.endswith(("Error", "Warning")):
            setattr(cls, name, _attribute(name, member))
    return cls


_SPECIAL_METHODS = ("__enter__", "__exit__", "__next__")


def _method(name: str, standard: Callable[..., Any]) -> Callable[..., Any]:
    def call(self: Any, /, *arguments: Any, **options: Any) -> Any:
        if (inner := self._pyrqlite) is None:
            return standard(self, *arguments, **options)
        result = getattr(inner, name)(*arguments, **options)
        return self if result is inner else result

    call.__name__, call.__doc__ = name, standard.__doc__
    return call


def _attribute(name: str, standard: Any) -> property:
    def get(self: Any) -> Any:
        return standard.__get__(self) if self._pyrqlite is None else getattr(self._pyrqlite, name)

    def set(self: Any, value: Any) -> None:
        if self._pyrqlite is None:
            standard.__set__(self, value)
        else:
            setattr(self._pyrqlite, name, value)

    return property(get, set)


@_passes_on
class Cursor(StandardCursor, metaclass=ABCMeta):
    """A cursor of either kind of connection."""

    _pyrqlite: driver_cursor.Cursor | None = None

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return issubclass(other, StandardCursor) if cls is Cursor else NotImplemented

    def __init__(self, connection: Any, /) -> None:
        inner = _inner(connection)
        if inner is None:
            super().__init__(connection)
        else:
            _module("sqlite3_cursor").init_cursor(self)
            self._pyrqlite, self._pyrqlite_owner = (
                _module("sqlite3_cursor").Cursor(inner),
                connection,
            )

    @property
    def connection(self) -> Any:
        """The connection that made this cursor."""
        return super().connection if self._pyrqlite is None else self._pyrqlite_owner


@_passes_on
class Connection(StandardConnection, metaclass=ABCMeta):
    """A connection to a cluster if its file is redirected, else to the file."""

    _pyrqlite: driver.Connection | None = None

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return issubclass(other, StandardConnection) if cls is Connection else NotImplemented

    def __init__(self, database: DatabaseName, *arguments: Any, **options: Any) -> None:
        if isinstance(self, OnCluster) or redirected_path(database) is not None:
            init_connection(self)
            self._pyrqlite = _module("sqlite3_connection").Connection(
                database, *arguments, **options
            )
        else:
            self._pyrqlite = None
            super().__init__(database, *arguments, **options)

    def cursor(self, factory: Any = Cursor) -> Any:
        """Return a new cursor. `factory` makes one of another class."""
        if self._pyrqlite is None:
            return super().cursor(StandardCursor if factory is Cursor else factory)
        return make_cursor(self._pyrqlite, self, factory)

    # In C these make their cursor without a call of `cursor`.

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        """Run one statement on a new cursor and return that."""
        return Connection.cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        """Run one statement for each set of parameters on a new cursor and return that."""
        return Connection.cursor(self).executemany(sql, parameters)

    def executescript(self, sql_script: str, /) -> Any:
        """Run a script on a new cursor and return that."""
        return Connection.cursor(self).executescript(sql_script)

    def backup(self, target: Any, **options: Any) -> None:
        """Copy the database to that of another connection."""
        source = self._pyrqlite
        if source is not None:
            source.backup(_inner(target) or target, **options)
        else:
            _module("sqlite3_connection").copy_pages(self, _inner(target) or target, options)


class OnCluster(Connection):
    """What `pyrqlite.sqlite3.connect` adds to a subclass of the standard connection."""


def _inner(connection: Any) -> driver.Connection | None:
    """Return the driver's connection that this one is, or has."""
    is_own = isinstance(connection, OfDriver) and isinstance(connection, StandardConnection)
    found: driver.Connection | None = (
        connection if is_own else getattr(connection, "_pyrqlite", None)
    )
    return found


def make_cursor(inner: driver.Connection, owner: Any, factory: Callable[[Any], Any]) -> Any:
    """Return what `owner.cursor(factory)` returns, if `inner` is its connection to the cluster."""
    inner.session  # noqa: B018  (raises on a closed connection)
    cursor = with_stand_in(factory, Cursor)(owner)
    if not isinstance(cursor, StandardCursor):
        raise TypeError(f"factory must return a cursor, not {type(cursor).__name__}")
    if inner.row_factory is not None:
        cursor.row_factory = inner.row_factory
    return cursor


def with_stand_in(factory: Callable[..., Any], stand_in: Any) -> Callable[..., Any]:
    """Return a factory of the program. If it is a subclass of a C class, the stand-in comes between the two."""
    if not isinstance(factory, type) or stand_in in factory.__mro__:
        return factory
    if issubclass(factory, OfDriver):
        return factory
    if factory in stand_in.__mro__:
        return stand_in  # type: ignore[no-any-return]  # mypy cannot hash a class for the cache
    subclass: Any = factory
    is_standard = issubclass(subclass, (StandardConnection, StandardCursor))
    return _derive(subclass, stand_in) if is_standard else factory


@cache
def _derive(subclass: Any, stand_in: Any) -> Callable[..., Any]:
    return ABCMeta(subclass.__name__, (subclass, stand_in), {"__module__": subclass.__module__})
