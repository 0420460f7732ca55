"""Compare the driver with other rqlite clients on a single node."""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks import plot
from benchmarks.cases import CASES
from benchmarks.report import RESULTS, Results
from benchmarks.rounds import Worker, check, measure, versions
from benchmarks.servers import Server, best_server
from benchmarks.subjects import SUBJECTS, Kind


def run(options: argparse.Namespace) -> None:
    """Run the benchmark and save the results. Exit with status 1 if the driver's rows are wrong."""
    options.output.mkdir(parents=True, exist_ok=True)
    cases = [CASES[name] for name in options.cases]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
        server = stack.enter_context(best_server(directory / "server", options.embedded))
        workers = start(stack, server, directory)
        problems = list(check(workers, cases))
        samples = measure(workers, cases, options.rounds)
    notes = [f"{worker.name}, {note}" for worker, note in problems]
    results = Results(server.name, options.rounds, versions(workers), notes, samples)
    results.save(options.output / "results.json")
    print(*results.text(), sep="\n")
    title = f"times as fast as the fastest peer, {server.name}"
    if not plot.draw(results.against_peers(), title, options.output / "results.png"):
        print("\nno plot: pip install matplotlib")
    if any(worker.subject.kind is Kind.DRIVER for worker, _ in problems):
        sys.exit("the driver returned a wrong result")


def start(stack: ExitStack, server: Server, directory: Path) -> list[Worker]:
    """Start a worker for each client and load the sample data."""
    workers = []
    for subject in SUBJECTS.values():
        target = f"file:{directory}/{subject.name}.db" if subject.in_process else server.url
        workers.append(stack.enter_context(Worker(subject.name, target)))
        if subject.in_process or subject.kind is Kind.BARE:
            workers[-1].call("load")
    return workers


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=60, help="number of rounds (default 60)")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), metavar="CASE")
    parser.add_argument("--embedded", action="store_true", help="use the embedded server")
    parser.add_argument("--output", type=Path, default=RESULTS, help="output directory")
