"""Types for the server fixtures, and a helper that resets a shared server."""

import re
import sqlite3
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Protocol
from urllib.parse import urlsplit

from pyrqlite._database.state.database import forget_clusters
from tests.support.plain_http import send_once
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, wait_until


class Server(Protocol):
    """Anything that serves the rqlite HTTP API."""

    @property
    def url(self) -> str: ...


@dataclass(frozen=True)
class RunningServer:
    """A server that tests share; each test finds an empty database.

    Args:
        kind: "embedded" or "rqlited".
    """

    kind: str
    url: str


@cache
def empty_database() -> bytes:
    """Return the contents of an empty SQLite database file."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "empty.db"
        connection = sqlite3.connect(file)
        connection.execute("VACUUM")
        connection.close()
        return file.read_bytes()


def reset_server(url: str, database: bytes | None = None) -> None:
    """Reset a server's tables, sequences, open transactions and connection state.

    This loads the SQLite file `database`, or an empty one, which takes about 4 ms.
    """

    def emptied() -> bool:
        response = send_once(url, "POST", "/db/load", database or empty_database())
        if response.status == 503:  # the node is not ready yet after a restart
            return False
        assert (response.status, response.json) == (200, {"results": []}), response
        return True

    wait_until(emptied, what=f"{url} takes an empty database")
    forget_clusters()


class NodeFactory(Protocol):
    """The type of the `rqlited_factory` fixture."""

    def __call__(self, options: NodeOptions | None = None) -> RqlitedNode: ...


class ClusterFactory(Protocol):
    """The type of the `cluster_factory` fixture."""

    def __call__(
        self, size: int = 3, options: NodeOptions | None = None, *, bootstrap_expect: bool = False
    ) -> RqlitedCluster: ...


def dialect_url(url: str, driver: str = "pyrqlite") -> str:
    """Convert a server's HTTP URL to a SQLAlchemy URL."""
    parts = urlsplit(url)
    if parts.scheme == "http":
        return url.replace("http://", f"rqlite+{driver}://", 1) + "/"

    # A SQLAlchemy URL has only one port, which applies to every host.
    nodes = re.sub(r":\d+,", ",", parts.netloc)
    return f"rqlite+{driver}://{nodes}/?scheme=https&{parts.query}"
