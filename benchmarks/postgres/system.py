"""One side of the comparison: a database with all tables, and its clients."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import mean, median
from time import perf_counter
from typing import NamedTuple

from benchmarks import worker
from benchmarks.cases import CASES, Session
from benchmarks.postgres import workloads
from benchmarks.postgres.clients import connect
from tests.support.plain_http import send_once

# Each with its number of clients.
TRANSACTIONS: dict[str, tuple[workloads.Workload, int]] = {
    "tpcb_1": (workloads.tpcb, 1),
    "tpcb_8": (workloads.tpcb, 8),
    "order_entry_1": (workloads.order_entry, 1),
    "order_entry_8": (workloads.order_entry, 8),
}
_SECONDS = 1.0  # for each of them, in each round


class Sample(NamedTuple):
    """What one transaction, statement or row has cost. Only transactions have the two counts."""

    seconds: float
    conflicts: float | None = None
    entries: float | None = None  # of the Raft log


class System:
    """It has a process of its own, and its connections end with that."""

    def __init__(self, url: str) -> None:
        self._url = url
        self.session = Session(partial(connect, url, autocommit=True))
        self._clients = [connect(url, autocommit=False) for _ in range(workloads.SHOPS)]
        worker.load(self.session)
        workloads.load(self.session.client)

    def warm_up(self, name: str) -> None:
        """Run a case without the clock. Raises AssertionError if its rows are wrong."""
        if case := CASES.get(name):
            if wrong := [*worker.check(self.session, case, case.operations)]:
                raise AssertionError(f"{name}: {', '.join(wrong)}")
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

        first_entry, start = self._last_entry(), perf_counter()
        with ThreadPoolExecutor(clients) as pool:
            commits = [each for share in pool.map(work, range(clients)) for each in share]
        seconds = (perf_counter() - start) / len(commits)
        entries = (self._last_entry() - first_entry) / len(commits)
        return Sample(seconds, mean(commits), entries or None)

    def is_consistent(self) -> bool:
        """Return whether the sums in the tables agree."""
        return workloads.is_consistent(self.session.client)

    def _last_entry(self) -> int:
        if self._url.startswith("postgresql:"):
            return 0
        status = send_once(self._url, "GET", "/status").json
        return int(status["store"]["raft"]["last_log_index"])
