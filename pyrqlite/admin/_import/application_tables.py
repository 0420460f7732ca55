"""Decide whether a database is empty, so that a command may replace it without asking."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from pyrqlite._sql.schema import INTERNAL_PREFIX, SQLEAN_TABLE
from pyrqlite.connection import Connection
from pyrqlite.errors import AccessDeniedError

_NAMES = (
    "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*'"
    f" AND name NOT GLOB '{INTERNAL_PREFIX}*' ORDER BY name"
)


def application_tables(execute: Callable[[str], Iterable[Any]]) -> list[str]:
    """Return the sorted names of the application's tables and views. An empty database has none.

    `execute` runs a query on a file or a cluster. sqlean's table counts only once it has rows.
    """
    names = [name for (name,) in execute(_NAMES)]

    if SQLEAN_TABLE in names:
        first_rows = list(execute(f"SELECT 1 FROM {SQLEAN_TABLE} LIMIT 1"))
        if not first_rows:
            names.remove(SQLEAN_TABLE)

    return names


def existing_tables(connection: Connection) -> list[str]:
    """Return the `application_tables` of a cluster's leader."""
    # A strong read waits for any interrupted load, even before the other nodes have received it.
    # After rqlite 10.11.2 it requires `execute`, but so does a load.
    with suppress(AccessDeniedError):
        connection.execute("SELECT 1", level="strong")
    return application_tables(partial(connection.execute, level="linearizable"))
