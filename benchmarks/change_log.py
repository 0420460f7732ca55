"""Measure the change log's write overhead by alternately tracking and untracking a table."""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pyrqlite
from benchmarks.ratios import times_faster
from benchmarks.servers import cpu_seconds
from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import NodeOptions, running_node

INSERT = "INSERT INTO item VALUES (?1, 'item ' || ?1, 0)"
UPDATE = "UPDATE item SET stock = stock + 1"
FEW, MANY = range(1, 41), range(100, 5100)
WRITES: dict[str, Callable[[pyrqlite.Connection], object]] = {
    "one INSERT": lambda connection: [connection.execute(INSERT, [key]) for key in FEW],
    "one UPDATE": lambda connection: [
        connection.execute(f"{UPDATE} WHERE id = ?", [key]) for key in FEW
    ],
    "executemany of 5,000 rows": lambda connection: connection.executemany(INSERT, zip(MANY)),
    "an UPDATE of 5,000 rows": lambda connection: connection.execute(UPDATE),
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=30, help="number of rounds (default 30)")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark and print the results."""
    binary = find_rqlited()
    if binary is None:
        sys.exit("this benchmark requires rqlited: put it on PATH, or set RQLITED_PATH")
    # Maps (write name, is logged) to samples of (elapsed seconds, server CPU seconds).
    samples: dict[tuple[str, bool], list[tuple[float, float]]] = {}
    with (
        tempfile.TemporaryDirectory() as folder,
        running_node(binary, Path(folder), NodeOptions(raft_timeout="1s")) as node,
        closing(pyrqlite.connect(node.url, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT UNIQUE, stock)")
        for number in range(options.rounds):
            # An untracked second table would be an unfair baseline: once any table is tracked,
            # every write carries two extra statements.
            for is_logged in (False, True) if number % 2 else (True, False):
                (connection.admin.track if is_logged else connection.admin.untrack)()
                connection.execute("DELETE FROM item")
                connection.execute(INSERT, [0])
                for name, write in WRITES.items():
                    cpu = cpu_seconds(node.pid)
                    began = time.perf_counter()
                    write(connection)
                    sample = time.perf_counter() - began, cpu_seconds(node.pid) - cpu
                    samples.setdefault((name, is_logged), []).append(sample)
    print(f"{'cost ratio with change log':30}{'time':22}server CPU time")
    for name in WRITES:
        plain, logged = (zip(*samples[name, is_logged], strict=True) for is_logged in (False, True))
        ratios = [times_faster(*pair) for pair in zip(plain, logged, strict=True) if all(pair[0])]
        print(f"{name:30}", *(f"{ratio!s:22}" for ratio in ratios), sep="")
