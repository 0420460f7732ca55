"""The stand-in for `sqlite3.Connection`: it opens a cluster if its file is redirected, else the file.

Each child of `pyrqlite run` imports this module at its start, so it must not import the driver until it is needed.
"""

from __future__ import annotations

from abc import ABCMeta
from functools import cache
from typing import TYPE_CHECKING, Any

from pyrqlite._facade.c_base_classes import StandardConnection, StandardCursor, init_connection
from pyrqlite._facade.database_paths import DatabaseName, redirected_path
from pyrqlite._facade.local_files import watch_local_file
from pyrqlite._facade.proxy_classes import driver_connection, forwarding
from pyrqlite._facade.proxy_cursor import Cursor, make_cursor
from pyrqlite._fork_safety import fork_barrier

if TYPE_CHECKING:
    from pyrqlite._facade import sqlite3_connection as driver


@cache
def _driver() -> Any:
    """Return the module `sqlite3_connection`. It loads the whole driver, so we import it on first use."""
    with fork_barrier():
        from pyrqlite._facade import sqlite3_connection

    return sqlite3_connection


@forwarding
class Connection(StandardConnection, metaclass=ABCMeta):
    """A connection to a cluster if its file is redirected, else to the file."""

    _pyrqlite: driver.Connection | None = None

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return issubclass(other, StandardConnection) if cls is Connection else NotImplemented

    def __init__(self, database: DatabaseName, *arguments: Any, **options: Any) -> None:
        if isinstance(self, ClusterMixin) or redirected_path(database) is not None:
            init_connection(self)
            self._pyrqlite = _driver().Connection(database, *arguments, **options)
        else:
            self._pyrqlite = None
            watch_local_file(database)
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
            source.backup(driver_connection(target) or target, **options)
        else:
            _driver().copy_pages(self, driver_connection(target) or target, options)


class ClusterMixin(Connection):
    """What `pyrqlite.sqlite3.connect` adds to a subclass of the standard connection."""
