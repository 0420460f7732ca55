"""A proxy for `sqlite3.Cursor` that forwards calls to the C class or to a driver cursor.

Every child of `pyrqlite run` imports this module at startup, so it imports the driver lazily.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

from pyrqlite._facade.c_base_classes import StandardCursor
from pyrqlite._facade.proxy_classes import driver_connection, forwarding, with_stand_in
from pyrqlite._runtime.fork_safety import fork_barrier

if TYPE_CHECKING:
    from pyrqlite._facade import sqlite3_cursor as driver


@cache
def _driver() -> Any:
    """Import `sqlite3_cursor` on first use, because it loads the whole driver."""
    with fork_barrier():
        from pyrqlite._facade import sqlite3_cursor

    return sqlite3_cursor


@forwarding
class Cursor(StandardCursor, metaclass=ABCMeta):
    """A cursor on either a local file or a cluster."""

    _pyrqlite: driver.Cursor | None = None

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return issubclass(other, StandardCursor) if cls is Cursor else NotImplemented

    def __init__(self, connection: Any, /) -> None:
        inner = driver_connection(connection)
        if inner is None:
            super().__init__(connection)
        else:
            _driver().init_cursor(self)
            self._pyrqlite = _driver().Cursor(inner)
            self._pyrqlite_owner = connection

    @property
    def connection(self) -> Any:
        """The connection that made this cursor."""
        if self._pyrqlite is None:
            return super().connection
        return self._pyrqlite_owner


def make_cursor(inner: driver.HookedConnection, owner: Any, factory: Callable[[Any], Any]) -> Any:
    """Create a cursor for the proxy connection `owner` by calling `factory`.

    `inner` is the driver connection that `owner` wraps.
    """
    inner._require_session()

    factory = with_stand_in(factory, Cursor)
    cursor = factory(owner)
    if not isinstance(cursor, StandardCursor):
        raise TypeError(f"factory must return a cursor, not {type(cursor).__name__}")

    if inner.row_factory is not None:
        cursor.row_factory = inner.row_factory
    return cursor
