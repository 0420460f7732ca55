"""Keep in-memory databases alive between connections.

Such a database is deleted with its last connection, and Django closes connections after each request.
So we hold one more, until the process ends or the test database is destroyed.
"""

from __future__ import annotations

import threading
from typing import Any

import pyrqlite

_kept: dict[str, pyrqlite.Connection] = {}
_kept_lock = threading.Lock()


def keep_in_memory(conn_params: dict[str, Any]) -> None:
    """Keep a database in memory until the process ends, even while no connection is open."""
    target = conn_params["target"]
    with _kept_lock:
        if target not in _kept:
            _kept[target] = pyrqlite.connect(**conn_params, autocommit=True)


def drop_from_memory(target: str) -> None:
    """Stop keeping a database in memory. It is deleted when its last connection is closed."""
    with _kept_lock:
        kept = _kept.pop(target, None)
    if kept is not None:
        kept.close()
