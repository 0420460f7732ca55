"""A small server that speaks rqlite's HTTP API over SQLite, for tests and single machines.

As a process: ``python -m rqlite_embedded DATA_DIR``. In a thread: ``EmbeddedServer``. Without
a socket: ``open_database``.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .database import DatabaseInUse
    from .libraries import ExtensionError
    from .local import Handler, open_database
    from .server import TLS, EmbeddedServer, Options

__all__ = [
    "TLS",
    "DatabaseInUse",
    "EmbeddedServer",
    "ExtensionError",
    "Handler",
    "Options",
    "open_database",
]

_MODULES = {
    "DatabaseInUse": "database",
    "EmbeddedServer": "server",
    "ExtensionError": "libraries",
    "Handler": "local",
    "Options": "server",
    "TLS": "server",
    "open_database": "local",
}


def __getattr__(name: str) -> Any:
    # pytest loads the plugin in every run: that must not load the server.
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f".{_MODULES[name]}", __name__), name)
