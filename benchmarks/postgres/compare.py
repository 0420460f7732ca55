"""Compare a three-node rqlite cluster with replicated PostgreSQL, or with an older driver."""

import argparse
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import psycopg

from benchmarks.postgres.process import running_system
from benchmarks.postgres.rows import ROWS
from benchmarks.postgres.server import find_programs, postgres
from benchmarks.postgres.system import Sample, System
from benchmarks.ratios import times_faster
from benchmarks.servers import Server, rqlited
from benchmarks.subjects import ROOT
from pyrqlite.local_cluster import find_rqlited


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    names = list(ROWS)
    parser.add_argument("--rounds", type=int, default=19, help="number of rounds (default 19)")
    parser.add_argument(
        "--seconds", type=float, default=0.5, help="seconds per round (default 0.5)"
    )
    parser.add_argument("--cases", nargs="+", choices=names, default=names, metavar="CASE")
    parser.add_argument(
        "--before", type=Path, metavar="TREE", help="compare with this checkout, not PostgreSQL"
    )


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Exit with status 1 if either system produces a wrong result."""
    if options.before and not (options.before / "pyrqlite").is_dir():
        sys.exit(f"{options.before} is not a checkout of pyrqlite")
    with ExitStack() as stack:
        server = start_rqlite(stack)
        if options.before:
            other = "before"
            url = start_rqlite(stack).url
        else:
            other, url = start_postgres(stack)
        systems = {
            "pyrqlite": stack.enter_context(running_system(server.url, ROOT)),
            other: stack.enter_context(running_system(url, options.before or ROOT)),
        }
        print(f"{server.name}: medians of {options.rounds} rounds of {options.seconds:g} s\n")
        theirs = "before" if options.before else f"{other}, two standbys"
        titles = ["pyrqlite, three nodes", theirs, "faster"]
        print(
            _line(["workload", *titles, "Raft entries per write"]),
            "|---" * 5 + "|",
            sep="\n",
        )
        details = [_compare(systems, name, options) for name in options.cases]
        print("", *details, sep="\n")
        for name, system in systems.items():
            if not system.is_consistent():
                sys.exit(f"{name}: the consistency check failed")
        print("Consistency checks passed.")


def start_rqlite(stack: ExitStack) -> Server:
    """Start three nodes that enforce foreign keys, and return the leader."""
    if (binary := find_rqlited()) is None:
        sys.exit("this benchmark requires rqlited: put it on PATH, or set RQLITED_PATH")
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
    return stack.enter_context(rqlited(binary, directory, 3, foreign_keys=True))


def start_postgres(stack: ExitStack, delays: Sequence[float] = (0, 0)) -> tuple[str, str]:
    """Start PostgreSQL and return a label such as "PostgreSQL 15.18" and the primary's URL."""
    if (programs := find_programs()) is None:
        sys.exit("this benchmark requires PostgreSQL: put `postgres` on PATH")
    url = stack.enter_context(postgres(programs, delays))
    with psycopg.connect(url) as connection:
        major, minor = divmod(connection.info.server_version, 10_000)
    return f"PostgreSQL {major}.{minor}", url


def _compare(systems: Mapping[str, System], name: str, options: argparse.Namespace) -> str:
    """Measure a workload and print its Markdown table row.

    Return a line of text with the confidence interval and conflict rates.
    """
    samples: dict[str, list[Sample]] = {label: [] for label in systems}
    for system in systems.values():
        system.begin(name, options.seconds)
    for number in range(options.rounds):
        for label in sorted(systems, reverse=bool(number % 2)):
            samples[label].append(systems[label].measure(name, options.seconds))
    for system in systems.values():
        system.end()
    seconds = [[sample.seconds for sample in rounds] for rounds in samples.values()]
    ratio = times_faster(*seconds)
    winner, loser = (label.split()[0] for label in systems)
    if ratio.median < 1:
        ratio = times_faster(*seconds[::-1])
        winner = loser
    row = ROWS[name]
    ours, theirs = map(_median, samples.values())
    # Latency is the time per operation multiplied by the batch size or the number of clients.
    count = row.case.operations if row.case else row.clients
    rates = [
        f"{_format_rounded(1000 * count * median.seconds)} ms ({_format_rounded(1 / median.seconds)} {row.unit}/s)"
        for median in (ours, theirs)
    ]
    entries = _format_rounded(ours.entries) if ours.entries else ""
    if options.before and entries:
        entries += f", before {_format_rounded(theirs.entries)}"
    print(
        _line(
            [
                row.title,
                *rates,
                f"{winner}, {ratio.median:.{2 if options.before else 1}f} times",
                entries,
            ]
        ),
        flush=True,
    )
    details = f"{row.title}: the ratio is between {ratio.low:.2f} and {ratio.high:.2f}"
    if row.transaction or row.claim:
        details += f"; conflicts per commit: {ours.conflicts:.2f} and {theirs.conflicts:.2f}"
    return details


def _median(samples: Sequence[Sample]) -> Sample:
    return Sample(*map(median, zip(*samples, strict=True)))


def _format_rounded(number: float) -> str:
    """Format a number with two significant digits. Further digits would be noise."""
    return f"{float(f'{number:.2g}'):,.10g}"


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"
