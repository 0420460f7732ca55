"""Compare a site that has servers and workers in three regions with the same site on PostgreSQL."""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from random import uniform
from statistics import median
from typing import Any

from benchmarks.latency.process import running_worker
from benchmarks.regions.network import REGIONS, Network, Postgres, Rqlite

CASES = {
    "postgres": "PostgreSQL",
    "defaults": "pyrqlite, defaults",
    "retries": "pyrqlite, retries",
    "replica": "pyrqlite, replica",
}
_APPLICATION = "benchmarks.regions.application.Application"
_WORKERS_PER_REGION = 2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--rounds", type=int, default=7, help="timings per request (default 7)")
    parser.add_argument(
        "--seconds", type=float, default=15, help="how long to count commits (default 15)"
    )
    parser.add_argument(
        "--delays",
        type=int,
        nargs=3,
        default=[70, 140, 200],
        metavar=("A-B", "A-C", "B-C"),
        help="round trip times in milliseconds (default 70 140 200)",
    )


def run(options: argparse.Namespace) -> None:
    """Run the benchmark and print a Markdown table for each framework."""
    with ExitStack() as stack:
        network = Network(stack, options.delays)
        sites = _in_parallel(lambda case: _Site(stack, network, case), options.cases)

        for framework in ("Django", "SQLAlchemy"):
            _compare(sites, framework, options)

    print("Every commit was stored exactly once.")


def _compare(sites: Sequence[_Site], framework: str, options: argparse.Namespace) -> None:
    # The sites run at the same time, because they mostly wait for the network.
    _in_parallel(lambda site: site.prepare(framework), sites)
    columns = [
        [site.title for site in sites],
        _in_parallel(lambda site: site.time_pages(framework, options.rounds), sites),
        _in_parallel(lambda site: site.time_writes(framework, options.rounds), sites),
        _in_parallel(lambda site: site.count_commits(framework, REGIONS, options.seconds), sites),
        _in_parallel(lambda site: site.count_commits(framework, "A", options.seconds), sites),
    ]
    _in_parallel(lambda site: site.check(), sites)

    print(
        f"| {framework} | page in A / B / C, ms | write in A / B / C, ms "
        "| commits/s, all regions | commits/s, only A |"
    )
    print("|---" * len(columns) + "|")
    for cells in zip(*columns, strict=True):
        print("|", " | ".join(cells), "|")
    print(flush=True)


class _Site:
    """The servers and workers of one case. Each measurement returns a cell of the table."""

    def __init__(self, stack: ExitStack, network: Network, case: str) -> None:
        self.title = CASES[case]
        self._database = Postgres(stack, network) if case == "postgres" else Rqlite(stack, network)
        self._workers: dict[str, list[Any]] = {region: [] for region in REGIONS}
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="replicas-"))

        items = count(1)
        for region in REGIONS:
            url, options = self._database.address(region)
            if case == "replica":
                options["replica"] = f"{folder}/{region}.db"

            for _ in range(_WORKERS_PER_REGION):
                worker = running_worker(
                    _APPLICATION, url, options, item=next(items), retries=case == "retries"
                )
                self._workers[region].append(stack.enter_context(worker))

        self._workers["A"][0].create()

    def prepare(self, framework: str) -> None:
        """Warm up all workers."""
        _in_parallel(lambda worker: worker.prepare(framework), self._workers_in(REGIONS))

    def time_pages(self, framework: str, rounds: int) -> str:
        """Time a page in each region, while nobody writes."""

        def time_region(region: str) -> list[float]:
            seconds = []
            for _ in range(rounds):
                # A read that directly follows another would skip the leader's check with a quorum.
                time.sleep(uniform(0.2, 0.45))
                seconds.append(self._workers[region][0].page(framework))
            return seconds

        return _format_medians(_in_parallel(time_region, REGIONS))

    def time_writes(self, framework: str, rounds: int) -> str:
        """Time one write request at a time. The regions take turns."""
        samples: list[list[float]] = [[] for _ in REGIONS]
        for _ in range(rounds):
            for region, seconds in zip(REGIONS, samples, strict=True):
                seconds.append(self._workers[region][0].write(framework))

        return _format_medians(samples)

    def count_commits(self, framework: str, regions: str, seconds: float) -> str:
        """Count the commits per second while all workers in these regions write."""
        workers = self._workers_in(regions)
        commits = _in_parallel(lambda worker: worker.keep_writing(framework, seconds), workers)
        return f"{sum(commits) / seconds:.1f}"

    def check(self) -> None:
        """Exit if the results are invalid."""
        if isinstance(self._database, Rqlite):
            self._database.check_leader()

        if not all(_in_parallel(lambda worker: worker.is_consistent(), self._workers_in(REGIONS))):
            sys.exit(f"{self.title}: the stored rows do not match the commits")

    def _workers_in(self, regions: str) -> list[Any]:
        return [worker for region in regions for worker in self._workers[region]]


def _in_parallel(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def _format_medians(samples: Sequence[Sequence[float]]) -> str:
    return " / ".join(f"{1000 * median(seconds):,.0f}" for seconds in samples)
