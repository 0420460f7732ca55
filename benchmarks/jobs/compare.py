"""Run Django's nightly jobs on three nodes and on PostgreSQL, beside another writer."""

import argparse
import os
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor, wait
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path
from threading import Event
from typing import NamedTuple

import psutil

from benchmarks.jobs import client
from benchmarks.postgres.server import postgres
from benchmarks.servers import require_both_servers, rqlited

# The functions in workloads.py, in the order in which they run.
JOBS = (
    "delete_orders",
    "delete_comments",
    "update_by_list",
    "mark_and_update",
    "update_or_create",
    "create_orders",
    "rebuild_lines",
    "refresh_prices",
)
HEADER = "| Job | Time | Additional client memory | Pause for other writers |\n|---|---|---|---|"
SAMPLE_SECONDS = 0.01


class Result(NamedTuple):
    """The cost of one job on one database."""

    description: str
    seconds: float
    megabytes: float
    slowest_write: float  # in seconds
    failed_writes: int

    def cells(self) -> tuple[str, str, str]:
        """Format the time, the memory and the pause."""
        pause = f"{self.slowest_write:.2f} s"
        if self.failed_writes:
            pause += f", {self.failed_writes} failed"
        return f"{self.seconds:.2f} s", f"{self.megabytes:.0f} MB", pause


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rows", type=int, default=100_000, help="orders; the jobs grow with it")
    parser.add_argument("--cases", nargs="+", choices=JOBS, default=JOBS)


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Fail if the databases report different counts or store different rows."""
    binary, programs = require_both_servers()

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        urls = (
            stack.enter_context(rqlited(binary, folder, 3, foreign_keys=True)).url,
            stack.enter_context(postgres(programs)),
        )
        manager = stack.enter_context(get_context("spawn").Manager())
        sites = {url: stack.enter_context(start_client(url)) for url in urls}
        for site in sites.values():
            site.submit(client.create, options.rows).result()

        print(f"PostgreSQL's figures are in parentheses.\n\n{HEADER}", flush=True)
        for name in sorted(set(options.cases), key=JOBS.index):
            ours, theirs = (
                measure(name, options.rows, url, site, manager.Event())
                for url, site in sites.items()
            )
            if ours.description != theirs.description:
                sys.exit(f"The counts differ: {ours.description} ({theirs.description})")

            cells = map("{} ({})".format, ours.cells(), theirs.cells())
            print(f"| {ours.description} | {' | '.join(cells)} |", flush=True)

        futures = [site.submit(client.checksums) for site in sites.values()]
        stored, expected = (future.result() for future in futures)

    if different := [table for table in expected if stored[table] != expected[table]]:
        sys.exit(f"The databases have different rows in: {', '.join(different)}")
    print("\nBoth databases have the same rows.")


def start_client(url: str) -> ProcessPoolExecutor:
    """Return a new process in which Django uses the database at `url`."""
    return ProcessPoolExecutor(1, get_context("spawn"), client.set_up, (url,))


def measure(name: str, rows: int, url: str, site: ProcessPoolExecutor, finished: Event) -> Result:
    """Run a job in a new process, while `site` keeps writing."""
    with start_client(url) as worker:
        # Connecting and loading the schema are not part of the measurement.
        worker.submit(client.visit).result()
        site.submit(client.visit).result()

        # Sample the memory, because on Linux a child's `ru_maxrss` includes its parent's memory.
        process = psutil.Process(worker.submit(os.getpid).result())
        sizes = [process.memory_info().rss]

        visits = site.submit(client.visit_until, finished)
        try:
            job = worker.submit(client.run_job, name, rows)
            while not job.done():
                wait([job], SAMPLE_SECONDS)
                sizes.append(process.memory_info().rss)
        finally:
            finished.set()

        megabytes = (max(sizes) - sizes[0]) / 1e6
        return Result(*job.result(), megabytes, *visits.result())
