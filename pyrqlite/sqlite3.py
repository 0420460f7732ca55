"""The interface of Python's `sqlite3`, for programs that were written for it: `from pyrqlite import sqlite3`.

All of its names are here. What a cluster cannot do raises an error that says what to do instead.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable
from sqlite3 import Row as Row
from sqlite3 import adapters as adapters
from sqlite3 import converters as converters
from sqlite3 import register_adapter as register_adapter
from sqlite3 import register_converter as register_converter
from typing import Any

import pyrqlite
from pyrqlite import errors as _errors
from pyrqlite import options as _options
from pyrqlite._facade import proxy_classes as _proxy_classes
from pyrqlite._facade import proxy_connection as _proxy_connection
from pyrqlite._facade.database_paths import DatabaseName
from pyrqlite._facade.redirect import Redirection as Redirection
from pyrqlite._facade.redirect import guard_files
from pyrqlite._facade.sqlite3_connection import Connection as Connection
from pyrqlite._facade.sqlite3_cursor import Cursor as Cursor
from pyrqlite._protocol.capabilities import OLDEST_SQLITE

LEGACY_TRANSACTION_CONTROL = _options.LEGACY_TRANSACTION_CONTROL
sqlite_version_info = OLDEST_SQLITE
sqlite_version = ".".join(map(str, OLDEST_SQLITE))
dbapi2 = sys.modules[__name__]  # that of `sqlite3` would open a file
__all__ = [name for name in vars(sqlite3.dbapi2) if not name.startswith("_")]


def __getattr__(name: str) -> Any:
    """Return a name of the driver, or else a constant or function of `sqlite3`."""
    if name.startswith("__"):  # with its __path__, imports would find the modules of `sqlite3`
        raise AttributeError(name)
    return getattr(pyrqlite if name in pyrqlite.__all__ else sqlite3, name)


@_errors.hides_locals
def connect(
    database: DatabaseName,
    timeout: float = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Callable[..., Any] = Connection,
    cached_statements: int = 128,
    uri: bool = False,
    *,
    autocommit: int = LEGACY_TRANSACTION_CONTROL,
    **options: Any,
) -> Connection:
    """Open a connection as `sqlite3.connect` does.

    `database` is the URL of a cluster (`http://host:4001`), or the path of a file, which a server in this process
    then uses. `timeout` is how many seconds a writer waits for others. `factory` may be a subclass of this module's
    `Connection`, or of the standard one. `check_same_thread` and `cached_statements` have no effect. `options` are
    those of `pyrqlite.connect`.
    """
    connection: Connection = _proxy_classes.with_stand_in(factory, _proxy_connection.ClusterMixin)(
        database,
        timeout=timeout,
        detect_types=detect_types,
        isolation_level=isolation_level,
        uri=uri,
        autocommit=autocommit,
        **options,
    )
    return connection


@_errors.hides_locals
def redirect(
    path: DatabaseName, url: str, *, password: str | Callable[[], str] | None = None
) -> Redirection:
    """Let the standard `sqlite3` open the cluster at `url` in place of a file, also in child processes.

    All other paths stay files. Call it before you import the libraries that open the file. It prints what it has
    redirected to the standard error, and at the end a warning if no process has opened the path. If the
    path goes to that URL already, as in a child process, it does nothing.

    Raises OperationalError if the cluster does not answer, or if it has no tables and the file has some.
    Raises InterfaceError if the URL is not valid, or if the path or the URL is redirected otherwise.
    """
    guard_files()
    return Redirection(path, url, password)
