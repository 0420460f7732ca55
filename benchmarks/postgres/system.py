"""One side of the comparison: a database with all tables, and its clients."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from time import perf_counter
from typing import NamedTuple

from benchmarks import worker
from benchmarks.cases import Session
from benchmarks.postgres import workloads
from benchmarks.postgres.clients import AsyncClient, Transactions, connect
from benchmarks.postgres.queues import Queue
from benchmarks.postgres.rows import ROWS, TableRow
from tests.support.plain_http import send_once


class Sample(NamedTuple):
    """The average cost per operation (transaction, statement or row) in one round."""

    seconds: float
    conflicts: float
    entries: float  # Raft log entries


class System:
    """A database under test and its clients. Each instance runs in a separate process.

    Only the current workload's clients are connected, to stay within PostgreSQL's default limit of
    100 connections.
    """

    def __init__(self, url: str) -> None:
        self._url = url
        self._is_postgres = url.startswith("postgresql:")
        self._session = Session(partial(connect, url, autocommit=True))
        self._loop = asyncio.Runner()
        self._clients: list[Transactions] = []
        self._async_clients: list[AsyncClient] = []
        self._inserts = 0
        worker.load(self._session)
        serial = "BIGSERIAL" if self._is_postgres else "INTEGER"
        workloads.load(self._session.client, serial)
        self._queue = Queue(url, self._session.client, serial)

    def begin(self, name: str, seconds: float) -> None:
        """Connect and warm up a workload's clients. Raises AssertionError on wrong results."""
        row = ROWS[name]
        if row.case:
            if wrong := list(worker.check(self._session, row.case, row.case.operations)):
                raise AssertionError(f"{name}: {', '.join(wrong)}")
            return
        for _ in range(row.clients):
            if row.claim:
                self._queue.add_worker()
            elif row.has_tasks:
                self._async_clients.append(self._loop.run(AsyncClient.connect(self._url)))
            else:
                self._clients.append(connect(self._url, autocommit=row.transaction is None))
        self.measure(name, seconds)

    def end(self) -> None:
        """Close the current workload's connections."""
        self._queue.stop_workers()
        while self._clients:
            self._clients.pop().close()
        while self._async_clients:
            self._loop.run(self._async_clients.pop().close())

    def measure(self, name: str, seconds: float) -> Sample:
        """Run a workload for one round. Clients stop starting new operations after `seconds`."""
        row = ROWS[name]
        if row.case:
            count = row.case.operations
            return Sample(worker.run(self._session, row.case, count) / count, 0, 0)
        if row.claim:
            self._queue.fill()
        first_entry = self._last_entry()
        start = perf_counter()
        if row.claim:
            shares = self._queue.work(row.claim, seconds)
        elif row.has_tasks:
            shares = self._loop.run(self._run_tasks(row, start + seconds))
        else:
            with ThreadPoolExecutor(row.clients) as pool:
                work = partial(self._run_thread, row, start + seconds)
                shares = list(pool.map(work, range(row.clients)))
        took = perf_counter() - start
        count, conflicts = map(sum, zip(*shares, strict=True))
        self._inserts += count if row.single is workloads.insert else 0
        return Sample(took / count, conflicts / count, (self._last_entry() - first_entry) / count)

    def _run_thread(self, row: TableRow, end: float, number: int) -> tuple[int, int]:
        """Run one client until the time `end` and return (operations, conflicts)."""
        client = self._clients[number]
        dice = Random()
        count = 0
        conflicts = 0
        while not count or perf_counter() < end:
            if row.transaction:
                conflicts += client.commit(row.transaction, number)
            elif row.single:
                client.run(row.single, dice, number)
            count += 1
        return count, conflicts

    async def _run_tasks(self, row: TableRow, end: float) -> list[tuple[int, int]]:
        async def work(number: int) -> tuple[int, int]:
            assert row.single is not None
            client = self._async_clients[number]
            dice = Random()
            count = 0
            while not count or perf_counter() < end:
                await client.run(row.single, dice, number)
                count += 1
            return count, 0

        return await asyncio.gather(*map(work, range(row.clients)))

    def is_consistent(self) -> bool:
        """Return whether the sums in the tables agree."""
        client = self._session.client
        return workloads.is_consistent(client, self._inserts) and self._queue.is_consistent()

    def _last_entry(self) -> int:
        if self._is_postgres:
            return 0
        status = send_once(self._url, "GET", "/status").json
        return int(status["store"]["raft"]["last_log_index"])
