"""Start and reset the servers that tests use."""

import os
import re
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import urlsplit

from pyrqlite._database.state.database import forget_clusters
from tests.support.plain_http import send_once
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until

# These fixtures take the arguments of `running_node` and `running_cluster` that follow the directory.
NodeFactory = Callable[..., RqlitedNode]
ClusterFactory = Callable[..., RqlitedCluster]

_SERVE = """
import sys, apsw, rqlite_embedded
with rqlite_embedded.EmbeddedServer(sys.argv[1]) as server:
    print(server.url, apsw.__file__, flush=True)
    sys.stdin.read()
"""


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
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("VACUUM")
        return connection.serialize()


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


@contextmanager
def running_process(command: Sequence[Any], **options: Any) -> Iterator[subprocess.Popen[Any]]:
    """Start a process with the options of `Popen`, and kill it on exit."""
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_port(process: subprocess.Popen[Any], port: int, host: str = "127.0.0.1") -> bool:
    """Wait until the process listens on the port. Return False if it has exited."""

    def listens() -> bool:
        with socket.socket() as client:
            return client.connect_ex((host, port)) == 0

    wait_until(lambda: listens() or process.poll() is not None, what=f"{process.args} listens")
    return process.poll() is None


@contextmanager
def embedded_process(apsw_folder: Path, data_folder: Path) -> Iterator[str]:
    """Run the embedded server with another apsw, in a process of its own, and yield its URL."""
    with running_process(
        [sys.executable, "-c", _SERVE, data_folder],
        env={**os.environ, "PYTHONPATH": str(apsw_folder.resolve())},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        url, _, apsw_file = process.stdout.readline().strip().partition(" ")
        assert Path(apsw_file).is_relative_to(apsw_folder.resolve()), apsw_file
        yield url


def dialect_url(url: str, driver: str = "pyrqlite") -> str:
    """Convert a server's HTTP URL to a SQLAlchemy URL."""
    parts = urlsplit(url)
    if parts.scheme == "http":
        return url.replace("http://", f"rqlite+{driver}://", 1) + "/"

    # A SQLAlchemy URL has only one port, which applies to every host.
    nodes = re.sub(r":\d+,", ",", parts.netloc)
    return f"rqlite+{driver}://{nodes}/?scheme=https&{parts.query}"
