"""Compare CPU time and memory with sqlite3 on IN lists, batches, Django tests and fetchall."""

import argparse
import multiprocessing
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from benchmarks.everyday_workloads import EMBEDDED, WORKLOADS, Sample, measure
from benchmarks.ratios import times_faster
from benchmarks.servers import best_server
from tests.support.servers import reset_server


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=3, help="runs of each case (default 3)")
    parser.add_argument("--cases", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Exit with status 1 if a result differs from sqlite3's."""
    with tempfile.TemporaryDirectory() as folder, best_server(Path(folder, "server")) as server:
        print(f"{server.name}: the driver against sqlite3\n")
        print(f"  {'':16}{'CPU ratio':26}{'CPU ms':22}peak MB")
        for name in options.cases:
            ours, theirs = [], []
            for _ in range(options.rounds):
                reset_server(server.url)
                ours.append(in_new_process(name, ":memory:" if name in EMBEDDED else server.url))
                theirs.append(in_new_process(name, None))
                if ours[-1].result != theirs[-1].result:
                    sys.exit(f"{name}: got {ours[-1].result}, but sqlite3 got {theirs[-1].result}")
            show(name, ours, theirs)


def in_new_process(name: str, target: str | None) -> Sample:
    """Measure a workload with empty caches."""
    # A direct child would inherit this process's peak memory.
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as pool:
        return pool.submit(measure, name, target).result()


def show(name: str, ours: list[Sample], theirs: list[Sample]) -> None:
    """Print the ratio of the CPU times, and the medians of both sides."""
    seconds = [[sample.cpu_seconds for sample in side] for side in (ours, theirs)]
    peaks = [median(sample.peak_bytes for sample in side) for side in (ours, theirs)]
    cpu = " against ".join(f"{median(side) * 1000:.0f}" for side in seconds)
    memory = " against ".join(f"{peak / 1e6:.0f}" for peak in peaks)
    print(f"  {name:16}{times_faster(seconds[1], seconds[0])!s:26}{cpu:22}{memory}", flush=True)
