"""Run bank transfers under gunicorn through a series of faults, checking the data after each."""

import argparse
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
from pyrqlite.admin import verify
from pyrqlite.local_cluster import find_rqlited
from tests.cluster.failover.endurance import network
from tests.cluster.failover.endurance.checks import check_books, check_memory, check_pages
from tests.cluster.failover.endurance.clients import Page, run_clients
from tests.cluster.failover.endurance.deployment import MACHINES, NODES, SITES, Deployment
from tests.cluster.failover.endurance.faults import FAULTS, Fault
from tests.support.reverse_proxies import HAPROXY
from tests.support.rqlited import RqlitedError, wait_until


def run_with_fault(
    deployment: Deployment, fault: Fault, seconds: float, all_pages: list[Page]
) -> Iterator[str]:
    """Run the clients through one fault, add their pages to `all_pages`, and yield the problems."""
    workers = deployment.workers()
    with run_clients() as pages:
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
                lambda: {page.site for page in pages[healed:] if page.is_committed} == set(SITES),
                what="each site makes transfers again",
                seconds=30,
            )
        except RqlitedError as error:
            yield str(error)
    all_pages += pages
    yield from check_pages(fault, pages)
    yield from check_books(deployment, all_pages)
    if killed := workers - deployment.workers():
        yield f"{len(killed)} workers were killed"


def largest_resident_size(processes: Iterable[psutil.Process]) -> float:
    """Return the resident megabytes of the largest process."""
    return max(int(process.memory_info().rss) for process in processes) / 1e6


def cpu_seconds() -> float:
    """Return the total CPU time of the run, including processes that have exited."""
    return sum(sum(process.cpu_times()[:4]) for process in psutil.process_iter())


def run(arguments: argparse.Namespace) -> int:
    """Deploy, cause the faults in turn for each round, and return the exit status."""
    deployment = Deployment(arguments.folder)
    deployment.start()
    all_pages: list[Page] = []
    problems, megabytes = [], []
    began, cpu = time.monotonic(), cpu_seconds()
    for name in arguments.faults * arguments.rounds:
        elapsed = time.monotonic() - began
        title = f"{elapsed // 60:02.0f}:{int(elapsed % 60):02} {name}"
        print(title)
        for problem in run_with_fault(deployment, FAULTS[name], arguments.fault_seconds, all_pages):
            print(f"    FAILED: {problem}")
            problems.append(f"{title}: {problem}")
        megabytes.append(largest_resident_size(deployment.workers()))
        node = largest_resident_size(deployment.processes[node] for node in NODES)
        print(f"    largest worker {megabytes[-1]:.0f} MB, largest node {node:.0f} MB")
    elapsed = time.monotonic() - began
    longest, cores = max(page.seconds for page in all_pages), (cpu_seconds() - cpu) / elapsed
    print(
        f"{len(all_pages)} pages, the longest in {longest:.1f} s. The run has used {cores:.2f} cores."
    )
    problems += check_memory(megabytes, len(arguments.faults))
    if not (report := verify(deployment.url())).equal:
        problems.append(str(report))
    print("\n    ".join(["FAILED", *problems]) if problems else "PASSED")
    return 1 if problems else 0


def run_in_namespaces(logs: Path) -> int:
    """Rerun this command in new Linux namespaces, and copy the server logs to `logs`."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="endurance-") as folder:
        command = [sys.executable, "-u", "-m", __package__, *sys.argv[1:], "--folder", folder]
        with psutil.Popen([*network.UNSHARE, *command], start_new_session=True) as process:
            try:
                status = int(process.wait())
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
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.failover.endurance", description=__doc__
    )
    parser.add_argument("--rounds", type=int, default=4, help="how often each fault comes")
    parser.add_argument(
        "--fault-seconds",
        type=float,
        default=35,
        help="how long each lasts; gunicorn kills a worker after 30",
    )
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--logs", type=Path, default=Path("build/endurance"))
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if reason := network.find_obstacle():
        parser.error(reason)
    if find_rqlited() is None or HAPROXY is None:
        parser.error("this needs rqlited and haproxy")
    is_inside = arguments.folder is not None and psutil.Process().pid == 1
    return run(arguments) if is_inside else run_in_namespaces(arguments.logs)


if __name__ == "__main__":
    sys.exit(main())
