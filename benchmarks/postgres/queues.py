"""A job queue workload.

Workers are processes, because the driver would merge requests from threads in the same process.
"""

from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from time import perf_counter, sleep
from typing import Any

import psycopg

import pyrqlite
from benchmarks.clients import Client
from benchmarks.postgres.checkout import import_driver

# Claims one job on an autocommit connection. Returns False if no job is available.
Claim = Callable[[Any], bool]

BACKLOG = 5000  # pending jobs at the start of each round
_NEXT = "SELECT id FROM job WHERE claims = 0 ORDER BY id LIMIT 1"
_TAKE = "UPDATE job SET claims = claims + 1 WHERE id ="


def returning(connection: Any) -> bool:
    """Claim a job in one statement. PostgreSQL needs a row lock to prevent duplicate claims."""
    lock = " FOR UPDATE SKIP LOCKED" if isinstance(connection, psycopg.Connection) else ""
    return bool(connection.execute(f"{_TAKE} ({_NEXT}{lock}) RETURNING id, body").fetchall())


def skip_locked(connection: Any, seconds: float = 0) -> bool:
    """Lock a job, sleep for `seconds` and mark the job as done, in one transaction."""
    placeholder = "%s" if isinstance(connection, psycopg.Connection) else "?"
    with connection.transaction():
        keys = connection.execute(f"{_NEXT} FOR UPDATE SKIP LOCKED").fetchall()
        for key in keys:
            sleep(seconds)
            connection.execute(f"{_TAKE} {placeholder}", key)
    return bool(keys)


class Queue:
    """The job table and its workers. `serial` is the SQL type for an auto-generated key."""

    def __init__(self, url: str, client: Client, serial: str) -> None:
        self._url = url
        self._client = client
        self._workers: list[ProcessPoolExecutor] = []
        self._added = self._claimed = 0
        client.execute(f"CREATE TABLE job (id {serial} PRIMARY KEY, claims INTEGER, body TEXT)")
        client.execute("CREATE INDEX waiting ON job (claims, id)")

    def add_worker(self) -> None:
        """Add a worker process that uses the same driver checkout as this process."""
        tree = Path(pyrqlite.__file__).parents[1]
        self._workers.append(ProcessPoolExecutor(1, get_context("spawn"), import_driver, (tree,)))

    def stop_workers(self) -> None:
        """Disconnect the workers and stop their processes."""
        while self._workers:
            with self._workers.pop() as worker:
                worker.submit(_disconnect, self._url).result()

    def fill(self) -> None:
        """Replace the jobs that have been claimed."""
        jobs = [(0, "send a mail")] * (BACKLOG + self._claimed - self._added)
        self._client.executemany("INSERT INTO job (claims, body) VALUES (?, ?)", jobs)
        self._added += len(jobs)
        if self._url.startswith("postgresql:"):
            self._client.execute("VACUUM ANALYZE job")  # autovacuum runs only once a minute

    def work(self, claim: Claim, seconds: float) -> list[tuple[int, int]]:
        """Run all workers for `seconds` and return (jobs claimed, conflicts) for each worker."""
        futures = [worker.submit(_work, self._url, claim, seconds) for worker in self._workers]
        shares = [future.result() for future in futures]
        self._claimed += sum(jobs for jobs, _ in shares)
        return shares

    def is_consistent(self) -> bool:
        """Return whether every claim was recorded and no job was claimed twice."""
        sql = "SELECT count(*), coalesce(sum(claims), 0) FROM job WHERE claims > 0"
        return self._client.query(sql) == [(self._claimed, self._claimed)]


@cache
def _connection(url: str) -> Any:
    """Connect at the default isolation level. At SERIALIZABLE, PostgreSQL's claims conflict."""
    if url.startswith("postgresql:"):
        return psycopg.connect(url, autocommit=True)
    return pyrqlite.connect(url, autocommit=True)


def _disconnect(url: str) -> None:
    _connection(url).close()


def _work(url: str, claim: Claim, seconds: float) -> tuple[int, int]:
    connection = _connection(url)
    end = perf_counter() + seconds
    jobs = 0
    conflicts = 0
    while not jobs or perf_counter() < end:
        try:
            if not claim(connection):
                break
            jobs += 1
        except pyrqlite.SerializationError:
            conflicts += 1
    return jobs, conflicts
