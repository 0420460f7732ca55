"""Three rqlited nodes against PostgreSQL with two standbys, or against an older driver."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import psycopg

from benchmarks.cases import CASES
from benchmarks.postgres.process import running_system
from benchmarks.postgres.server import find_programs, postgres
from benchmarks.postgres.system import TRANSACTIONS, Sample, System
from benchmarks.ratios import times_faster
from benchmarks.servers import Server, rqlited
from benchmarks.subjects import ROOT
from pyrqlite.local_cluster import find_rqlited


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    names = [*TRANSACTIONS, *CASES]
    parser.add_argument("--rounds", type=int, default=9, help="more are surer (default 9)")
    parser.add_argument("--cases", nargs="+", choices=names, default=names, metavar="CASE")
    parser.add_argument(
        "--before", type=Path, metavar="TREE", help="a checkout whose driver replaces PostgreSQL"
    )


def run(options: argparse.Namespace) -> None:
    """Measure and print. Exits with 1 if a system gives a wrong result."""
    if options.before and not (options.before / "pyrqlite").is_dir():
        sys.exit(f"{options.before} is not a checkout of pyrqlite")
    with ExitStack() as stack:
        server = _start_rqlite(stack)
        if options.before:
            other, url = "before", _start_rqlite(stack).url
        else:
            other, url = _start_postgres(stack)
        systems = {
            "pyrqlite": stack.enter_context(running_system(server.url, ROOT)),
            other: stack.enter_context(running_system(url, options.before or ROOT)),
        }
        print(f"{server.name}, {options.rounds} rounds")
        print("Operations in a second (conflicts and Raft entries for each)")
        print(f"{'':14}{'pyrqlite':>22}{other:>22}   pyrqlite is times as fast")
        for case in options.cases:
            print(_compare(systems, case, options.rounds), flush=True)
        for name, system in systems.items():
            if not system.is_consistent():
                sys.exit(f"{name}: the sums do not agree")
        print("The sums agree.")


def _start_rqlite(stack: ExitStack) -> Server:
    if (binary := find_rqlited()) is None:
        sys.exit("this needs rqlited: put it on PATH, or set RQLITED_PATH")
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
    return stack.enter_context(rqlited(binary, directory, 3, foreign_keys=True))


def _start_postgres(stack: ExitStack) -> tuple[str, str]:
    """Return its name with the version, and its URL."""
    if (programs := find_programs()) is None:
        sys.exit("this needs PostgreSQL: put `postgres` on PATH")
    url = stack.enter_context(postgres(programs))
    with psycopg.connect(url) as connection:
        major, minor = divmod(connection.info.server_version, 10_000)
    return f"PostgreSQL {major}.{minor}", url


def _compare(systems: Mapping[str, System], case: str, rounds: int) -> str:
    samples: dict[str, list[Sample]] = {name: [] for name in systems}
    for system in systems.values():
        system.warm_up(case)
    for number in range(rounds):
        for name in sorted(systems, reverse=bool(number % 2)):
            samples[name].append(systems[name].measure(case))
    ours, theirs = samples.values()
    ratio = times_faster([each.seconds for each in ours], [each.seconds for each in theirs])
    return f"{case:14}{_cell(ours):>22}{_cell(theirs):>22}   {ratio}"


def _cell(samples: Sequence[Sample]) -> str:
    seconds, *counts = (median(each) for each in zip(*samples, strict=True) if None not in each)
    listed = ", ".join(f"{count:.2f}" for count in counts)
    return f"{1 / seconds:,.0f}" + (f" ({listed})" if counts else "")
