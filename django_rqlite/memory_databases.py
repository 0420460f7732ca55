"""Keep in-memory databases alive between connections.

An in-memory database is deleted when its last connection closes, and Django closes connections
after each request. This module holds an extra connection until the process exits or the test
database is destroyed.
"""

from typing import Any

import pyrqlite

_kept: dict[str, pyrqlite.Connection] = {}


def keep_in_memory(conn_params: dict[str, Any]) -> None:
    """Hold an extra connection to an in-memory database to keep it alive."""
    target = conn_params["target"]
    if target in _kept:
        return

    connection = pyrqlite.connect(**conn_params, autocommit=True)
    kept = _kept.setdefault(target, connection)
    if kept is not connection:  # another thread was faster
        connection.close()


def drop_from_memory(target: str) -> None:
    """Close the extra connection, so the database is deleted once all others are closed."""
    connection = _kept.pop(target, None)
    if connection is not None:
        connection.close()
