"""Restore a large file into three nodes as the guide does, and then replace a node."""

import argparse
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import apsw

from benchmarks.servers import command, require_rqlited, url_of, wait_caught_up
from tests.support.rqlited import NodeOptions, RqlitedNode, running_cluster

EVENTS = """
    CREATE TABLE event (id INTEGER PRIMARY KEY, day INTEGER, amount INTEGER, body TEXT);
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)
    INSERT INTO event SELECT i, i / 10000, i * 7919 % 10000, hex(randomblob(85)) FROM n;
    CREATE INDEX event_day ON event (day)
"""
SAMPLE_SECONDS = 0.1
LINE = "{:24}{:>9}{:>11}{:>11}{:>13}"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add this benchmark's options."""
    parser.add_argument(
        "--rows", type=int, default=1_000_000, help="%(default)s by default; 15,000,000 make 3 GB"
    )


def run(options: argparse.Namespace) -> None:
    """Print one line for each step. Fail if a command fails or the nodes end up different."""
    binary = require_rqlited()

    node_options = NodeOptions(foreign_keys=True, raft_timeout="1s")
    with (
        tempfile.TemporaryDirectory() as folder,
        running_cluster(binary, Path(folder), 3, node_options) as cluster,
    ):
        path = Path(folder, "backup.db")
        with closing(apsw.Connection(str(path))) as backup:
            backup.execute(EVENTS, (options.rows,))
        print(f"{options.rows:,} rows, {path.stat().st_size / 1e6:,.0f} MB, three nodes")

        # The commands keep their temporary files here, apart from the nodes' files.
        client = Path(folder, "client")
        client.mkdir()
        os.environ["TMPDIR"] = str(client)

        leader = cluster.leader()
        followers = cluster.followers()
        step = partial(measure, [client, leader.directory, followers[0].directory])

        # The second restore is the usual one, for which the nodes must also hold their old data.
        for title in ("into an empty cluster", "over the same data"):
            print()
            print(LINE.format(title, "seconds", "client MB", "leader MB", "follower MB"))
            step("check the file", command, "load", leader.url, path, "--dry-run", "--force")
            for node in followers:
                command("remove", leader.url, node.raft_address, "--yes")
            step("boot", command, "boot", leader.url, path, "--yes")
            step("both followers copy it", rejoin, followers, leader)
            step("verify", command, "verify", url_of(cluster), "--wait", "3600")
        step("replace a node", replace, followers[0])


def rejoin(followers: Sequence[RqlitedNode], leader: RqlitedNode) -> None:
    """Restart removed nodes with their old data, and wait until they have the leader's."""
    for node in followers:
        node.terminate()
        node.join = (leader.raft_address,)
        node.restart()
    for node in followers:
        wait_caught_up(node)


def replace(node: RqlitedNode) -> None:
    """Restart a node without its data, and wait until it has the database again."""
    node.kill()
    shutil.rmtree(node.directory / "data")
    node.restart()
    wait_caught_up(node)


def measure(
    folders: Sequence[Path], title: str, work: Callable[..., object], *arguments: object
) -> None:
    """Run `work`, and print its time and the largest size of each folder meanwhile."""
    sizes = []
    began = time.perf_counter()
    with ThreadPoolExecutor(1) as executor:
        future = executor.submit(work, *arguments)
        while not future.done():
            sizes.append([size_of(folder) for folder in folders])
            wait([future], SAMPLE_SECONDS)
    future.result()

    elapsed = time.perf_counter() - began
    peaks = (f"{max(column) / 1e6:,.0f}" for column in zip(*sizes, strict=True))
    print(LINE.format(title, f"{elapsed:.0f}", *peaks), flush=True)


def size_of(folder: Path) -> int:
    """Return the bytes in a folder's files, counting hard links once."""
    sizes = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):  # renamed or deleted since it was listed
                status = Path(parent, name).stat()
                sizes[status.st_ino] = status.st_size
    return sum(sizes.values())
