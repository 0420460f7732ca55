"""Compare the CPU time of everyday operations with PostgreSQL's, or with an older driver's."""

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from fnmatch import fnmatchcase
from multiprocessing import get_context
from pathlib import Path

import psutil
import psycopg

from benchmarks.operations import client, report
from benchmarks.operations.report import Comparison, Sample
from benchmarks.postgres.server import postgres
from benchmarks.servers import cpu_seconds, require_both_servers, require_rqlited, rqlited
from benchmarks.subjects import ROOT
from tests.support.plain_http import send_once

# From this size on, an operation is a batch.
_MIN_BATCH = 50


class Side:
    """A server, and a client process that has the driver from the checkout `tree`."""

    def __init__(self, stack: ExitStack, url: str, tree: Path = ROOT) -> None:
        self._url = url
        self._is_postgres = url.startswith("postgresql:")
        if self._is_postgres:
            with psycopg.connect(url) as connection:
                self._pid = psutil.Process(connection.info.backend_pid).ppid()
        else:
            self._pid = send_once(url, "GET", "/status").json["os"]["pid"]

        folder = _new_folder(stack)
        self.process = stack.enter_context(ProcessPoolExecutor(1, get_context("spawn")))
        self.sizes = self.process.submit(client.set_up, url, tree.resolve(), folder)

    def measure(self) -> Sample:
        """Run the prepared operation."""
        first_entry = self._last_entry()
        began = cpu_seconds(self._pid)
        run = self.process.submit(client.finish).result()
        server_seconds = cpu_seconds(self._pid) - began
        return Sample(run, server_seconds, self._last_entry() - first_entry)

    def _last_entry(self) -> int:
        if self._is_postgres:
            return 0
        return int(send_once(self._url, "GET", "/status").json["store"]["raft"]["last_log_index"])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument(
        "patterns", nargs="*", default=["*"], metavar="NAME", help="names or patterns, like 'dj_*'"
    )
    parser.add_argument("--rounds", type=int, default=3, help="runs at the large size (default 3)")
    parser.add_argument(
        "--scale", type=int, default=10, help="large size / small size (default 10)"
    )
    other = parser.add_mutually_exclusive_group()
    other.add_argument(
        "--before", type=Path, metavar="TREE", help="compare with this checkout, not PostgreSQL"
    )
    other.add_argument("--profile", action="store_true", help="only print the client's profiles")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Exit with status 1 if an operation fails or the results differ."""
    if options.before and not (options.before / "pyrqlite").is_dir():
        sys.exit(f"{options.before} is not a checkout of pyrqlite")
    if min(options.rounds, options.scale) < 1:
        sys.exit("--rounds and --scale must be at least 1")

    with ExitStack() as stack:
        sides = _start(stack, options)
        sizes, *_ = [side.sizes.result() for side in sides]
        names = _select(list(sizes), options.patterns)
        if options.profile:
            for name in names:
                _profile(sides[0], name, sizes[name], options.scale)
            return

        other = "before" if options.before else "PostgreSQL"
        print(report.header(other), flush=True)
        comparisons = []
        failures = []
        for name in names:
            try:
                comparisons.append(_compare(sides, name, sizes[name], options))
            except Exception as error:  # one failure should not cost the whole run
                failures.append(f"{name} failed: {error!r}")
            else:
                print(report.row(comparisons[-1]), flush=True)

    if comparisons:
        print("", *report.summary(comparisons, is_before=bool(options.before)), sep="\n")
    if failures:
        sys.exit("\n".join(failures))


def _new_folder(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))


def _start(stack: ExitStack, options: argparse.Namespace) -> list[Side]:
    """Start this checkout's side, and the side to compare it with, if any."""

    def start_node() -> str:
        return stack.enter_context(rqlited(require_rqlited(), _new_folder(stack))).url

    if options.profile:
        return [Side(stack, start_node())]
    if options.before:
        return [Side(stack, start_node()), Side(stack, start_node(), options.before)]

    _, programs = require_both_servers()
    os.environ["PATH"] = f"{programs}{os.pathsep}{os.environ['PATH']}"  # for psql and pg_dump
    return [Side(stack, start_node()), Side(stack, stack.enter_context(postgres(programs, ())))]


def _select(names: Sequence[str], patterns: Sequence[str]) -> list[str]:
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in names):
            sys.exit(f"No operation matches {pattern}. The operations are: {' '.join(names)}")
    return [name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns)]


def _compare(
    sides: Sequence[Side], name: str, size: int, options: argparse.Namespace
) -> Comparison:
    """Warm up, time the small size once, and time the large size in each round."""
    _prepare(sides, name, size)
    for warm_up in [side.process.submit(client.finish) for side in sides]:
        warm_up.result()

    # A batch gets a new length each time, as in an application. Otherwise, its plan would be cached.
    step = 1 if size >= _MIN_BATCH else 0
    _prepare(sides, name, size - step)
    small = [side.measure() for side in sides]

    rounds = []
    for number in range(options.rounds):
        _prepare(sides, name, options.scale * size - step * (number + 1))
        order = sides[::-1] if number % 2 else sides
        samples = {side: side.measure() for side in order}
        rounds.append([samples[side] for side in sides])

    for ours, theirs in (small, *rounds):
        if ours.run.result != theirs.run.result:
            raise ValueError(f"{ours.run.result:.80} differs from {theirs.run.result:.80}")

    ours, theirs = (min(side, key=Sample.seconds) for side in zip(*rounds, strict=True))
    return Comparison(name, options.scale * size, ours, theirs, small[0])


def _prepare(sides: Sequence[Side], name: str, size: int) -> None:
    """Prepare both sides at once, since nothing is timed meanwhile."""
    for prepared in [side.process.submit(client.prepare, name, size) for side in sides]:
        prepared.result()


def _profile(side: Side, name: str, size: int, scale: int) -> None:
    _prepare([side], name, size)
    side.measure()

    print(name, flush=True)
    _prepare([side], name, scale * size)
    side.process.submit(client.finish, is_profiled=True).result()
