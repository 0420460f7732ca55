"""Put the stand-ins into `sqlite3` while files are redirected.

Each child process runs this when it starts, and many open no database. So nothing here imports the driver itself.
"""

from __future__ import annotations

import _sqlite3
import json
import os
import sqlite3
from typing import Any

from pyrqlite._facade.c_base_classes import StandardConnection, StandardCursor, standard_connect
from pyrqlite._facade.database_paths import (
    DatabaseName,
    FileFingerprint,
    FileRedirect,
    redirected_path,
    routes,
)
from pyrqlite._facade.local_files import watch_local_file
from pyrqlite._facade.proxy_classes import with_stand_in
from pyrqlite._facade.proxy_connection import Connection
from pyrqlite._facade.proxy_cursor import Cursor
from pyrqlite.errors import hides_locals

VARIABLE = "PYRQLITE_REDIRECTS"
PASSWORDS = "PYRQLITE_REDIRECT_PASSWORDS"
_FACTORY_POSITION = 4  # among the arguments after the database


@hides_locals
def inherit() -> None:
    """Take the routes of the parent process."""
    passwords = json.loads(os.environ.get(PASSWORDS, "{}"))
    for path, (url, marker, state) in json.loads(os.environ[VARIABLE]).items():
        routes[path] = FileRedirect(url, passwords.get(path), marker, FileFingerprint(*state))
    patch()


def patch() -> None:
    for module in (_sqlite3, sqlite3.dbapi2, sqlite3):
        vars(module).update(_REDIRECTING if routes else _STANDARD)


def _connect(database: DatabaseName, *arguments: Any, **options: Any) -> Any:
    """Open a connection, as `sqlite3.connect` does: to a cluster if the file is redirected."""
    if len(arguments) > _FACTORY_POSITION:
        factory = arguments[_FACTORY_POSITION]
    else:
        factory = options.get("factory", StandardConnection)
    if factory is StandardConnection or redirected_path(database) is not None:
        factory = with_stand_in(factory, Connection)
    else:  # the stand-in does this itself
        watch_local_file(database)
    return factory(database, *arguments, **options)


_STANDARD = {
    "connect": standard_connect,
    "Connection": StandardConnection,
    "Cursor": StandardCursor,
}
_REDIRECTING = {
    "connect": _connect,
    "Connection": Connection,
    "Cursor": Cursor,
}
