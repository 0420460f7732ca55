"""Run bank transfers under gunicorn while one fault follows the other, and check the books after each."""

from __future__ import annotations

import argparse
import itertools
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import psutil

import pyrqlite
from benchmarks.endurance import network
from benchmarks.endurance.checks import check_books, check_memory, check_pages
from benchmarks.endurance.clients import Page, visiting
from benchmarks.endurance.deployment import MACHINES, NODES, SITES, Deployment
from benchmarks.endurance.faults import FAULTS, Fault
from pyrqlite.admin import verify
from pyrqlite.local_cluster import find_rqlited
from tests.rqlited import RqlitedError, wait_until

# When the first process in these namespaces ends, Linux ends all others and removes the network.
_UNSHARE = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child")


def suffer(
    deployment: Deployment, fault: Fault, seconds: float, history: list[Page]
) -> Iterator[str]:
    """Run the clients through one fault, add their pages to `history`, and yield the problems."""
    workers = deployment.workers()
    with visiting() as pages:
        time.sleep(1)
        try:
            pages.extend(fault.cause(deployment, seconds) or ())
        except (subprocess.CalledProcessError, pyrqlite.Error) as error:
            yield str(error)
        network.heal(MACHINES)
        deployment.wait_ready()
        healed = len(pages)
        try:
            wait_until(
                lambda: {page.site for page in pages[healed:] if page.is_committed} == {*SITES},
                what="each site makes transfers again",
                seconds=30,
            )
        except RqlitedError as error:
            yield str(error)
    history += pages
    yield from check_pages(fault, pages)
    yield from check_books(deployment, history)
    if killed := workers - deployment.workers():
        yield f"{len(killed)} workers were killed"


def largest(processes: Iterable[psutil.Process]) -> float:
    """Return the resident megabytes of the largest process."""
    return max(process.memory_info().rss for process in processes) / 1e6


def cpu_seconds() -> float:
    """Return the CPU time of all processes of the run, also of those that have ended."""
    return sum(sum(process.cpu_times()[:4]) for process in psutil.process_iter())


def run(arguments: argparse.Namespace) -> int:
    """Deploy, cause the faults in turn until the time is over, and return the exit status."""
    deployment = Deployment(arguments.folder)
    deployment.start()
    history: list[Page] = []
    problems, megabytes = [], []
    began, cpu = time.monotonic(), cpu_seconds()
    names = itertools.cycle(arguments.faults)
    while (elapsed := time.monotonic() - began) < arguments.minutes * 60:
        name = next(names)
        title = f"{elapsed // 60:02.0f}:{int(elapsed % 60):02} {name}"
        print(title)
        for problem in suffer(deployment, FAULTS[name], arguments.fault_seconds, history):
            print(f"    FAILED: {problem}")
            problems.append(f"{title}: {problem}")
        megabytes.append(largest(deployment.workers()))
        node = largest(deployment.processes[node] for node in NODES)
        print(f"    largest worker {megabytes[-1]:.0f} MB, largest node {node:.0f} MB")
    longest, cores = max(page.seconds for page in history), (cpu_seconds() - cpu) / elapsed
    print(
        f"{len(history)} pages, the longest in {longest:.1f} s. The run has used {cores:.2f} cores."
    )
    problems += check_memory(megabytes, len(arguments.faults))
    if not (report := verify(deployment.url())).equal:
        problems.append(str(report))
    print("\n    ".join(["FAILED", *problems]) if problems else "PASSED")
    return 1 if problems else 0


def run_in_namespaces(logs: Path) -> int:
    """Run this command again in namespaces of its own. Keep only the logs of the servers."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="endurance-") as folder:
        command = [sys.executable, "-u", "-m", __package__, *sys.argv[1:], "--folder", folder]
        with psutil.Popen([*_UNSHARE, *command], start_new_session=True) as process:
            try:
                status = process.wait()
            except KeyboardInterrupt:
                status = 130
                for child in process.children():
                    child.kill()
        logs.mkdir(parents=True, exist_ok=True)
        for log in Path(folder).glob("*.log"):
            shutil.copy(log, logs)
    print(f"The logs of the servers are in {logs}.")
    return status


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.endurance", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument(
        "--fault-seconds",
        type=float,
        default=35,
        help="how long each lasts; gunicorn kills a worker after 30",
    )
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=[*FAULTS])
    parser.add_argument("--logs", type=Path, default=Path("benchmarks/results/endurance"))
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    programs = (find_rqlited() or "rqlited", "haproxy", "ip", "ss", "iptables", "unshare")
    if missing := [str(name) for name in programs if shutil.which(name) is None]:
        parser.error(f"these programs are not on the PATH: {', '.join(missing)}")
    is_inside = arguments.folder is not None and psutil.Process().pid == 1
    return run(arguments) if is_inside else run_in_namespaces(arguments.logs)


if __name__ == "__main__":
    sys.exit(main())
