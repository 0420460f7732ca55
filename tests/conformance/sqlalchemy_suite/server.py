"""Start the server for the SQLAlchemy and Alembic suites.

Two environment variables configure it:

- RQLITE_SUITE_SERVER: `embedded` (the default), `rqlited`, or a SQLAlchemy URL.
- RQLITE_SUITE_DRIVER: `pyrqlite` (the default) or `aiopyrqlite`.
"""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import running_node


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


def dialect_url(url: str, driver: str = "pyrqlite") -> str:
    """Convert a server's HTTP URL to a SQLAlchemy URL."""
    parts = urlsplit(url)
    if parts.scheme == "http":
        return url.replace("http://", f"rqlite+{driver}://", 1) + "/"

    # A SQLAlchemy URL has only one port, which applies to every host.
    nodes = re.sub(r":\d+,", ",", parts.netloc)
    return f"rqlite+{driver}://{nodes}/?scheme=https&{parts.query}"


def _fast_directory() -> str | None:
    memory = "/dev/shm"
    return memory if os.access(memory, os.W_OK) else None
