"""Start and administer rqlited or the embedded server for a benchmark."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from pyrqlite.local_cluster import find_rqlited, how_to_install
from tests.support.plain_http import send_once
from tests.support.rqlited import (
    NodeOptions,
    RqlitedCluster,
    RqlitedNode,
    running_cluster,
    wait_until,
)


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


def require_rqlited() -> Path:
    """Return the path of rqlited. Exit if it is missing."""
    binary = find_rqlited()
    if binary is None:
        sys.exit(how_to_install())
    return binary


def require_both_servers() -> tuple[Path, Path]:
    """Return the path of rqlited and the folder of PostgreSQL's programs. Exit if one is missing."""
    # The other benchmarks run without psycopg.
    from benchmarks.postgres.server import find_programs

    binary = require_rqlited()

    programs = find_programs()
    if programs is None:
        sys.exit("This benchmark needs PostgreSQL.")
    return binary, programs


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its children, or almost 0 on systems other than Linux."""
    process = psutil.Process(pid)
    ended = process.cpu_times()
    seconds = ended.children_user + ended.children_system

    # Unlike `cpu_times`, the scheduler's statistics are not rounded to 10 ms.
    for running in [process, *process.children()]:
        for thread in Path(f"/proc/{running.pid}/task").glob("*/schedstat"):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                seconds += int(thread.read_text().split()[0]) / 1e9
    return seconds


def url_of(cluster: RqlitedCluster) -> str:
    """Return a URL that lists all nodes."""
    return "http://" + ",".join(node.http_address for node in cluster.nodes)


def command(*arguments: str | Path) -> None:
    """Run the `pyrqlite` command, and exit with its output if it fails."""
    words = [sys.executable, "-m", "pyrqlite", *arguments]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)


def wait_caught_up(node: RqlitedNode) -> None:
    """Wait until a node has received the leader's snapshot and log."""

    def has_caught_up() -> bool:
        return node.send("GET", "/readyz?sync&timeout=1s").status == 200

    node.wait_ready(600)
    wait_until(has_caught_up, what="a follower's snapshot", seconds=600)
