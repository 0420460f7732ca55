"""Start the server for the SQLAlchemy and Alembic suites.

Two environment variables configure it:

- RQLITE_SUITE_SERVER: `embedded` (the default), `rqlited`, or a SQLAlchemy URL.
- RQLITE_SUITE_DRIVER: `pyrqlite` (the default) or `aiopyrqlite`.
"""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import running_node
from tests.support.servers import dialect_url


@contextlib.contextmanager
def running_server() -> Iterator[str]:
    """Yield the configured server's SQLAlchemy URL, starting the server if necessary."""
    kind = os.environ.get("RQLITE_SUITE_SERVER", "embedded")
    driver = os.environ.get("RQLITE_SUITE_DRIVER", "pyrqlite")
    if "://" in kind:
        yield kind
    elif kind == "embedded":
        from rqlite_embedded import EmbeddedServer

        with EmbeddedServer(None) as server:
            yield dialect_url(server.url, driver)
    elif kind == "rqlited":
        binary = find_rqlited()
        if binary is None:
            raise FileNotFoundError("rqlited not found: install it or set RQLITED_PATH")
        with (
            tempfile.TemporaryDirectory(prefix="suite-", dir=_fast_directory()) as directory,
            running_node(binary, Path(directory)) as node,
        ):
            yield dialect_url(node.url, driver)
    else:
        raise ValueError(f"RQLITE_SUITE_SERVER={kind} is none of embedded, rqlited, a URL")


def _fast_directory() -> str | None:
    memory = "/dev/shm"
    return memory if os.access(memory, os.W_OK) else None
