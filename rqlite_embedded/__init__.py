"""A single-node implementation of rqlite's HTTP API, for development, tests and trusted networks.

Run it as a process with `python -m rqlite_embedded DATA_DIR`, or in background threads with
`EmbeddedServer`. Use `open_database` to call the API directly, without HTTP.

`server`, `cli`, `local` and `pytest_plugin` start it on the file that `paths` finds. `helper` starts
it in another process, which runs `lingering`. A request passes `http`, `_wire`, `_api` and `_store`.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rqlite_embedded._store.libraries import ExtensionError
    from rqlite_embedded._store.state_file import DatabaseInUse
    from rqlite_embedded.local import Handler, open_database
    from rqlite_embedded.server import TLS, EmbeddedServer, Options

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
    "DatabaseInUse": "_store.state_file",
    "EmbeddedServer": "server",
    "ExtensionError": "_store.libraries",
    "Handler": "local",
    "Options": "server",
    "TLS": "server",
    "open_database": "local",
}


def __getattr__(name: str) -> Any:
    # Import lazily, because pytest imports this package for its plugin on every run.
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    module = import_module(f".{_MODULES[name]}", __name__)
    return getattr(module, name)
