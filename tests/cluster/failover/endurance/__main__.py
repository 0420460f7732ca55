"""Run bank transfers under gunicorn through a series of faults, checking the data after each."""

import argparse
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import psutil

import pyrqlite
from pyrqlite.admin import verify
from tests.cluster.failover import machines
from tests.cluster.failover.endurance.clients import Page, check_books, check_pages, run_clients
from tests.cluster.failover.endurance.deployment import MACHINES, SITES, Deployment
from tests.cluster.failover.endurance.faults import FAULTS, WITHOUT_ERRORS
from tests.support.reverse_proxies import HAPROXY
from tests.support.rqlited import RqlitedError, RqlitedNode, wait_until

_MAX_GROWTH = 1.1


def run_with_fault(
    deployment: Deployment, fault: str, seconds: float, all_pages: list[Page]
) -> Iterator[str]:
    """Run the clients through one fault, add their pages to `all_pages`, and yield the problems."""
    workers = deployment.workers()
    with run_clients() as pages:
        time.sleep(1)
        try:
            for action in FAULTS[fault]:
                if page := action(deployment):
                    pages.append(page)
                time.sleep(seconds / len(FAULTS[fault]))
        except (AssertionError, pyrqlite.Error) as error:
            yield str(error)
        machines.heal(MACHINES)
        deployment.cluster.revive()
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
    yield from check_pages(pages, allows_errors=fault not in WITHOUT_ERRORS)
    yield from check_books(deployment, all_pages)
    if killed := workers - deployment.workers():
        yield f"{len(killed)} workers were killed"


def largest_resident_size(processes: Iterable[psutil.Process | RqlitedNode]) -> float:
    """Return the resident megabytes of the largest process."""
    return max(psutil.Process(process.pid).memory_info().rss for process in processes) / 1e6


def check_memory(megabytes: Sequence[float], warm_up: int) -> Iterator[str]:
    """Check that worker memory stops growing after the first `warm_up` faults fill the caches."""
    if len(megabytes) <= warm_up:
        print("Memory is not judged: that needs more than one round of faults.")
        return
    warm, last = max(megabytes[:warm_up]), megabytes[-1]
    print(f"The largest worker had {warm:.0f} MB in the first round, and {last:.0f} MB at the end.")
    if last > warm * _MAX_GROWTH:
        yield "the memory of the workers grows"


def run(arguments: argparse.Namespace) -> int:
    """Deploy, cause the faults in turn for each round, and return the exit status."""
    arguments.logs.mkdir(parents=True, exist_ok=True)
    folder = tempfile.mkdtemp(prefix="run-", dir=arguments.logs.resolve())
    print(f"The servers' logs and data are in {folder}.")
    deployment = Deployment(Path(folder))
    all_pages: list[Page] = []
    problems, megabytes = [], []
    began = time.monotonic()
    for name in arguments.faults * arguments.rounds:
        elapsed = time.monotonic() - began
        title = f"{elapsed // 60:02.0f}:{int(elapsed % 60):02} {name}"
        print(title)
        for problem in run_with_fault(deployment, name, arguments.fault_seconds, all_pages):
            print(f"    FAILED: {problem}")
            problems.append(f"{title}: {problem}")
        megabytes.append(largest_resident_size(deployment.workers()))
        node = largest_resident_size(deployment.cluster.nodes)
        print(f"    largest worker {megabytes[-1]:.0f} MB, largest node {node:.0f} MB")
    print(
        f"{len(all_pages)} pages, the longest in {max(page.seconds for page in all_pages):.1f} s."
    )
    problems += check_memory(megabytes, len(arguments.faults))
    if not (report := verify(deployment.url())).equal:
        problems.append(str(report))
    print("\n    ".join(["FAILED", *problems]) if problems else "PASSED")
    return 1 if problems else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--rounds", type=int, default=4, help="how often each fault comes")
    parser.add_argument(
        "--fault-seconds",
        type=float,
        default=35,
        help="how long each lasts; gunicorn kills a worker after 30",
    )
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--logs", type=Path, default=Path("build/endurance"))
    arguments = parser.parse_args()
    if reason := machines.find_obstacle():
        parser.error(reason)
    if HAPROXY is None:
        parser.error("this needs haproxy")

    machines.enter(MACHINES)
    sys.exit(run(arguments))
