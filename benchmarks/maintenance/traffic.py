"""Visitors who read and write in processes of their own while an operation runs."""

import multiprocessing
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

import pyrqlite

READ = "SELECT email FROM shop_customer WHERE id = 7"
WRITE = "INSERT INTO shop_event (day, amount, note) VALUES (9999, 1, 'visit')"
PAUSE_SECONDS = 0.1


@dataclass
class Visits:
    """The duration of a visitor's slowest statement, and the number of failed statements."""

    slowest: float = 0.0
    errors: int = 0


@contextmanager
def visitor(url: str, sql: str, replica: Path | None = None) -> Iterator[Visits]:
    """Repeat `sql` during the block. The yielded object is filled in when the block ends."""
    context = multiprocessing.get_context("spawn")
    pipe, child_pipe = context.Pipe()
    process = context.Process(target=_visit, args=(child_pipe, url, sql, replica), daemon=True)
    process.start()
    child_pipe.close()
    pipe.recv()
    visits = Visits()
    try:
        yield visits
    finally:
        pipe.send("stop")
        visits.slowest, visits.errors = pipe.recv()
        process.join()


def _visit(pipe: Pipe, url: str, sql: str, replica: Path | None) -> None:
    visits = Visits()
    with closing(pyrqlite.connect(url, autocommit=True, replica=replica)) as connection:
        if connection.replica is not None and not connection.replica.wait(timeout=600):
            raise TimeoutError("the replica was not downloaded")
        connection.execute(sql)
        pipe.send("ready")
        while not pipe.poll(PAUSE_SECONDS):
            began = time.perf_counter()
            try:
                connection.execute(sql)
            except pyrqlite.Error:
                visits.errors += 1
            visits.slowest = max(visits.slowest, time.perf_counter() - began)
            connection.rollback()  # ends the web request
    pipe.send((visits.slowest, visits.errors))
