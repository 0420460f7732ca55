"""Start and reset the servers that tests use."""

import os
import re
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Protocol
from urllib.parse import urlsplit

import pytest
import tenacity

from pyrqlite._cluster.retry_policies import leader_retry
from pyrqlite._database.state.database import forget_clusters
from rqlite_embedded import EmbeddedServer, Options
from tests.support.plain_http import send_once
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    free_port,
    require_rqlited,
    running_cluster,
    wait_until,
)

# These fixtures take the arguments of `running_node` and `running_cluster` that follow the directory.
NodeFactory = Callable[..., RqlitedNode]
ClusterFactory = Callable[..., RqlitedCluster]
Start = Callable[..., Any]

SERVERS = ("embedded", "rqlited", "cluster")
NO_RETRY = tenacity.Retrying(stop=tenacity.stop_after_attempt(1))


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
def embedded_process(
    directory: Path,
    *flags: str,
    program: tuple[str, ...] = ("-m", "rqlite_embedded"),
    **variables: str,
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start the embedded server, yield its process and URL when it is ready, and kill it on exit."""
    command = [sys.executable, *program, "-http-addr", "127.0.0.1:0", *flags, directory]
    server = subprocess.Popen(
        command, env=os.environ | variables, stderr=subprocess.PIPE, text=True
    )
    with server, ThreadPoolExecutor(1) as pool:
        try:
            greeting = server.stderr.readline()
            pool.submit(sys.stderr.writelines, server.stderr)  # a full pipe would block the server
            assert greeting.startswith("rqlite_embedded serves"), greeting
            yield server, greeting.split()[-1]
        finally:
            server.kill()


@contextmanager
def own_server(kind: str, *, fk: bool = False, parent: str | None = None) -> Iterator[Sequence]:
    """Start one of `SERVERS`, and yield its nodes. rqlited's data is in a folder below `parent`."""
    if kind == "embedded":
        with EmbeddedServer(None, Options(fk=fk)) as server:
            yield [server]
        return

    size = {"rqlited": 1, "cluster": 3}[kind]
    options = NodeOptions(foreign_keys=fk)
    with (
        TemporaryDirectory(dir=parent) as folder,
        running_cluster(require_rqlited(), Path(folder), size, options) as cluster,
    ):
        yield cluster.nodes


def dialect_url(url: str, driver: str = "pyrqlite") -> str:
    """Convert a server's HTTP URL to a SQLAlchemy URL."""
    parts = urlsplit(url)
    if parts.scheme == "http":
        return url.replace("http://", f"rqlite+{driver}://", 1) + "/"

    # A SQLAlchemy URL has only one port, which applies to every host.
    nodes = re.sub(r":\d+,", ",", parts.netloc)
    return f"rqlite+{driver}://{nodes}/?scheme=https&{parts.query}"


class RestartingServer:
    """A server that, after `stop()`, restarts during the second backoff of the retry `policy`.

    `waits` counts the backoffs since the last `stop()`.
    """

    def __init__(self, directory: Path) -> None:
        self._server = EmbeddedServer(directory / "node", Options(port=free_port())).start()
        self.url = self._server.url
        self.waits = 0
        self.policy = leader_retry(10).copy(before_sleep=self._on_backoff)

    def _on_backoff(self, _: tenacity.RetryCallState) -> None:
        self.waits += 1
        if self.waits == 2:
            self._server.start()

    def stop(self) -> None:
        self.waits = 0
        self._server.stop()

    close = stop


def starter(rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """The body of a fixture that enters `running_node`, or its like, in new folders until it ends.

    Each folder defines its own with the scope "package", which refers to the defining folder.
    """
    with ExitStack() as stack:

        def start(running: Callable[..., Any], name: str, *arguments: Any, **options: Any) -> Any:
            folder = tmp_path_factory.mktemp(name)
            return stack.enter_context(running(rqlited_binary, folder, *arguments, **options))

        yield start


def empty_url(request: pytest.FixtureRequest, fixture: str) -> str:
    """Reset the shared server of a fixture, and return its URL."""
    url = request.getfixturevalue(fixture).url
    reset_server(url)
    return url
