"""Start rqlited or the embedded server for a benchmark."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyrqlite.local_cluster import find_rqlited, how_to_install
from tests.support.plain_http import send_once
from tests.support.rqlited import NodeOptions, running_cluster


@dataclass(frozen=True)
class Server:
    """A running server. `name` is its label in reports, and `real` is True for rqlited."""

    name: str
    url: str
    real: bool


@contextmanager
def rqlited(
    binary: Path, directory: Path, nodes: int = 1, *, foreign_keys: bool = False
) -> Iterator[Server]:
    """Start a cluster of `nodes` nodes with one-second Raft timeouts, and yield the leader."""
    options = NodeOptions(foreign_keys, raft_timeout="1s")
    with running_cluster(binary, directory, nodes, options) as cluster:
        url = cluster.leader().url
        version = send_once(url, "GET", "/status").header("X-Rqlite-Version")
        yield Server(f"rqlited {version}", url, real=True)


@contextmanager
def run_embedded_server(path: Path | str) -> Iterator[Server]:
    """Run the embedded server in a background thread."""
    from rqlite_embedded import EmbeddedServer

    with EmbeddedServer(path) as server:
        yield Server("the embedded server", server.url, real=False)


@contextmanager
def best_server(directory: Path, want_embedded: bool = False) -> Iterator[Server]:
    """Start rqlited, or the embedded server if rqlited is missing or `want_embedded` is set."""
    binary = None if want_embedded else find_rqlited()
    with rqlited(binary, directory) if binary else run_embedded_server(directory) as server:
        yield server


def require_both_servers() -> tuple[Path, Path]:
    """Return the path of rqlited and the folder of PostgreSQL's programs. Exit if one is missing."""
    # The other benchmarks run without psycopg.
    from benchmarks.postgres.server import find_programs

    binary = find_rqlited()
    if binary is None:
        sys.exit(how_to_install())

    programs = find_programs()
    if programs is None:
        sys.exit("This benchmark needs PostgreSQL.")
    return binary, programs
