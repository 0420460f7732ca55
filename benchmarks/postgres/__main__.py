"""`python -m benchmarks.postgres`: three rqlited nodes against PostgreSQL with two standbys, in turn."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import mean, median
from time import perf_counter
from typing import NamedTuple

from benchmarks import worker
from benchmarks.cases import CASES, Session
from benchmarks.postgres import workloads
from benchmarks.postgres.clients import Transactions, connect
from benchmarks.postgres.server import find_programs, postgres
from benchmarks.ratios import times_faster
from benchmarks.servers import rqlited
from pyrqlite.local_cluster import find_rqlited

# Each with its number of clients.
TRANSACTIONS: dict[str, tuple[workloads.Workload, int]] = {
    "tpcb_1": (workloads.tpcb, 1),
    "tpcb_8": (workloads.tpcb, 8),
    "order_entry_1": (workloads.order_entry, 1),
    "order_entry_8": (workloads.order_entry, 8),
}
_SECONDS = 1.0  # for each of them, in each round


class Sample(NamedTuple):
    """What one transaction, statement or row has cost."""

    seconds: float
    conflicts: float = 0


class System:
    """A database with all tables, and its clients."""

    def __init__(self, stack: ExitStack, url: str) -> None:
        def client(autocommit: bool = True) -> Transactions:
            return stack.enter_context(closing(connect(url, autocommit=autocommit)))

        self.session = Session(client)
        self._clients = [client(autocommit=False) for _ in range(workloads.SHOPS)]
        worker.load(self.session)
        workloads.load(self.session.client)

    def warm_up(self, name: str) -> None:
        """Run a case without the clock. Exits if its rows are wrong."""
        if case := CASES.get(name):
            if wrong := [*worker.check(self.session, case, case.operations)]:
                sys.exit(f"{name}: {', '.join(wrong)}")
        else:
            self.measure(name)

    def measure(self, name: str) -> Sample:
        """Run a case for one round."""
        if case := CASES.get(name):
            turns = [worker.run(self.session, case, case.operations) for _ in range(case.turns)]
            return Sample(median(turns) / case.operations)
        workload, clients = TRANSACTIONS[name]

        def work(number: int) -> list[int]:
            conflicts = []
            while perf_counter() < start + _SECONDS:
                conflicts.append(self._clients[number].commit(workload, number))
            return conflicts

        start = perf_counter()
        with ThreadPoolExecutor(clients) as pool:
            commits = [each for share in pool.map(work, range(clients)) for each in share]
        return Sample((perf_counter() - start) / len(commits), mean(commits))


def main() -> None:
    """Measure and print. Exits with 1 if a system gives a wrong result."""
    options = _parser().parse_args()
    binary, programs = find_rqlited(), find_programs()
    if binary is None or programs is None:
        sys.exit("this benchmark needs rqlited and PostgreSQL")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
        server = stack.enter_context(rqlited(binary, directory, 3, foreign_keys=True))
        ours = System(stack, server.url)
        theirs = System(stack, stack.enter_context(postgres(programs)))
        [(version,)] = theirs.session.client.query("SHOW server_version")
        print(f"{server.name} and PostgreSQL {version}, {options.rounds} rounds")
        print(
            "Operations in a second (conflicts for each), and how many times as fast PostgreSQL is"
        )
        print(f"{'':14}{'pyrqlite':>18}{'PostgreSQL':>18}")
        for name in options.cases:
            print(_compare(ours, theirs, name, options.rounds), flush=True)
        for name, system in (("rqlite", ours), ("PostgreSQL", theirs)):
            if not workloads.is_consistent(system.session.client):
                sys.exit(f"the sums in {name} do not agree")
        print("The sums agree.")


def _compare(ours: System, theirs: System, name: str, rounds: int) -> str:
    samples: dict[System, list[Sample]] = {ours: [], theirs: []}
    for system in samples:
        system.warm_up(name)
    for number in range(rounds):
        for system in (ours, theirs) if number % 2 else (theirs, ours):
            samples[system].append(system.measure(name))
    seconds = {system: [each.seconds for each in found] for system, found in samples.items()}
    ratio = times_faster(seconds[theirs], seconds[ours])
    return f"{name:14}{_cell(samples[ours]):>18}{_cell(samples[theirs]):>18}   {ratio}"


def _cell(samples: Sequence[Sample]) -> str:
    seconds, conflicts = map(median, zip(*samples, strict=True))
    return f"{1 / seconds:,.0f} ({conflicts:.2f})"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.postgres", description=__doc__)
    names = [*TRANSACTIONS, *CASES]
    parser.add_argument("--rounds", type=int, default=9, help="more are surer (default 9)")
    parser.add_argument("--cases", nargs="+", choices=names, default=names, metavar="CASE")
    return parser


if __name__ == "__main__":
    main()
