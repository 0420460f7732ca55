"""Measure one job: read a row by key, then insert a row and update another in one transaction.

Run as a program, this module is the new interpreter. Its imports count toward the result, so it
imports only the interface and the driver that it is asked for.
"""

import json
import sys
import time
from importlib import import_module
from typing import NamedTuple, Protocol


class Database(NamedTuple):
    """The connection settings for rqlite or PostgreSQL."""

    is_postgres: bool
    hosts: list[str]
    port: int
    name: str
    user: str
    password: str
    ca_cert: str


class Sample(NamedTuple):
    """A job's seconds until the end of its read, and until the end of its write."""

    read_cpu: float
    read_elapsed: float
    total_cpu: float
    total_elapsed: float


class Job(Protocol):
    """A job for one interface. It connects in its first read, and keeps the connection."""

    def read(self) -> str:
        """Return the account's name."""

    def write(self) -> None:
        """Add a visit, and count it in the account."""


def load_job(interface: str, database: Database) -> Job:
    """Import an interface and its driver, without connecting."""
    return import_module(f"benchmarks.cold.{interface}_job").Job(database)


def measure(job: Job, start_cpu: float, start_time: float) -> Sample:
    """Run the job, and count from the given `time.process_time()` and `time.time()`."""
    name = job.read()
    read_cpu = time.process_time() - start_cpu
    read_elapsed = time.time() - start_time
    assert name == "Ada", name

    job.write()
    total_cpu = time.process_time() - start_cpu
    total_elapsed = time.time() - start_time
    return Sample(read_cpu, read_elapsed, total_cpu, total_elapsed)


def main() -> None:
    """Run one job, and print its cost since this process was started."""
    interface, settings, start_time = json.loads(sys.argv[1])
    job = load_job(interface, Database(*settings))
    print(json.dumps(measure(job, 0, start_time)))


if __name__ == "__main__":
    main()
