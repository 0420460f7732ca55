"""Compare the latency of write requests with PostgreSQL's, at several network delays."""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.latency.picture import SYSTEMS, draw
from benchmarks.latency.process import running_worker
from benchmarks.postgres.compare import start_postgres, start_rqlite
from benchmarks.replica.proxy import with_latency

REQUESTS = {
    "tpcb": "TPC-B",
    "order_entry": "order entry",
    "children": "SQLAlchemy, parent with children",
    "checkout": "Django checkout",
    "admin_add": "Django admin, add",
    "admin_change": "Django admin, change",
}
_APPLICATION = "benchmarks.latency.application.Application"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default 3)")
    parser.add_argument(
        "--delays", type=int, nargs="+", default=[0, 1, 30], help="round trip times in milliseconds"
    )
    parser.add_argument("--picture", type=Path, help="save a chart to this SVG file")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark and print a Markdown table."""
    with ExitStack() as stack:
        server = start_rqlite(stack)
        # A replica installs triggers, so it gets a cluster of its own.
        tracked_server = start_rqlite(stack)
        postgres, postgres_url = start_postgres(stack)

        urls = [server.url, tracked_server.url, postgres_url]
        for url in urls:
            with running_worker(_APPLICATION, url, {}, user=1) as worker:
                worker.create()

        print(f"Median milliseconds on {server.name} and {postgres}: {' / '.join(SYSTEMS)}\n")
        results = {delay: _compare(urls, delay, options.rounds) for delay in options.delays}

    print("| request |", *(f"{delay} ms away |" for delay in results))
    print("|---" * (1 + len(results)) + "|")
    for title in REQUESTS.values():
        cells = [title]
        for times in results.values():
            cells.append(" / ".join(f"{time:,.1f}" for time in times[title]))
        print("|", " | ".join(cells), "|")

    if options.picture is not None:
        draw(results, options.picture)


def _compare(urls: Sequence[str], delay: int, rounds: int) -> dict[str, list[float]]:
    """Map each request's title to its median milliseconds at each URL."""
    if delay < 10:  # short timings vary more
        rounds *= 3

    plain_url, tracked_url, postgres_url = urls
    with ExitStack() as stack:
        systems = [
            _start_workers(stack, plain_url, delay),
            _start_workers(stack, tracked_url, delay, replica=True),
            _start_workers(stack, postgres_url, delay),
        ]
        times = {title: _measure(systems, name, rounds) for name, title in REQUESTS.items()}
        if not all(workers[0].is_consistent() for workers in systems):
            sys.exit("the consistency check failed")
    return times


def _start_workers(stack: ExitStack, url: str, delay: int, replica: bool = False) -> list[Any]:
    options: dict[str, Any] = {}
    if delay:
        url = stack.enter_context(with_latency(url, delay / 1000))
        if url.startswith("http:"):
            options["discovery"] = False  # discovery would bypass the proxy

    workers = []
    for user in (1, 2):
        if replica:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="replica-"))
            options["replica"] = f"{folder}/replica.db"

        worker = stack.enter_context(running_worker(_APPLICATION, url, options, user=user))
        worker.prepare()
        workers.append(worker)

    return workers


def _measure(systems: Sequence[list[Any]], request: str, rounds: int) -> list[float]:
    samples: list[list[float]] = [[] for _ in systems]
    for _ in range(rounds):
        for workers, seconds in zip(systems, samples, strict=True):
            # Each worker's first request is a warm-up. The rest directly follow the other's commit.
            seconds += [worker.measure(request) for worker in workers * 3][len(workers) :]
    return [1000 * median(seconds) for seconds in samples]
