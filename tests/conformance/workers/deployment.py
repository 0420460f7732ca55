"""Start the shop under real workers, give them jobs, and compare their reports with the rows."""

import json
import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from pyrqlite._plan.binding.system_table_names import QUEUE
from tests import ROOT
from tests.conformance.workers.journal import Journal
from tests.support.background import Process
from tests.support.plain_http import PlainResponse, post, send_once
from tests.support.rqlited import free_port, wait_until

SECONDS = 60.0
SCHEMA = [
    "CREATE TABLE shop_total (id INTEGER PRIMARY KEY, sold INTEGER)",
    "CREATE TABLE shop_sale (id INTEGER PRIMARY KEY AUTOINCREMENT, job TEXT, is_counted BOOL)",
    "INSERT INTO shop_total VALUES (1, 0)",
]


class Worker(NamedTuple):
    """A kind of worker.

    Args:
        command: The arguments of `python -m` that start a server.
        time_limit: How a time limit reaches a job. See `shop.py`.
    """

    command: str
    time_limit: str


# A web server has one process, so that a test decides which jobs share the driver's state.
_APP = "tests.conformance.workers.shop:app"
_GUNICORN = f"gunicorn {_APP} --bind 127.0.0.1:{{port}} --no-control-socket --timeout 0"
WORKERS = {
    "gevent": Worker(f"{_GUNICORN} -k gevent", "gevent"),
    "gevent_after_import": Worker(
        f"{_GUNICORN} -k gevent --config python:tests.conformance.workers.early_import", "gevent"
    ),
    "threads": Worker(f"{_GUNICORN} -k gthread --threads 8 --preload", "deadline"),
    "uvicorn": Worker(f"uvicorn {_APP} --port {{port}} --lifespan off", "asyncio"),
    "celery": Worker(f"celery --app {_APP} worker --pool prefork --concurrency 4", "celery"),
}


class Result(NamedTuple):
    """A job's reported outcome, and its effects."""

    # "committed", or the name of the exception that the block raised.
    outcome: str
    rows: int
    on_commit_calls: int


class Deployment(ExitStack):
    """Servers that run the shop on one database. Each starts with its first job, and ends on exit.

    Args:
        node_url: A node, on which the test creates and reads the tables without the driver.
        environment: Environment variables for `shop.py`.
    """

    def __init__(self, worker: Worker, folder: Path, node_url: str, **environment: str) -> None:
        super().__init__()
        self.worker = worker
        self.journal = Journal(folder)
        self._folder = folder
        self._node_url = node_url
        self._environment = environment
        self._ports: dict[int, int] = {}
        self._jobs: list[str] = []
        self._responses: list[Future[PlainResponse]] = []

        for sql in SCHEMA:
            self._query(sql, "/db/execute")
        (folder / "log").touch()
        self.callback(lambda: print(self.log))  # pytest shows this if the test has failed
        self._clients = self.enter_context(ThreadPoolExecutor(16))

    @property
    def log(self) -> str:
        """The output of all servers."""
        return (self._folder / "log").read_text()

    def start(self, job: str, *, server: int = 0, **options: Any) -> None:
        """Submit a job, and wait until it begins. See `shop.run_job` for the options."""
        if server not in self._ports:
            self._start_server(server)

        self._jobs.append(job)
        if "next_job" in options:
            self._jobs.append(options["next_job"])

        arguments = {"job": job, **options}
        if self.worker.time_limit == "celery":
            from tests.conformance.workers.broker import send_task

            send_task(self._folder / f"server-{server}", "run_job", arguments)
        else:
            url = f"http://127.0.0.1:{self._ports[server]}"
            body = json.dumps(arguments).encode()
            response = self._clients.submit(send_once, url, "POST", "/", body, timeout=2 * SECONDS)
            self._responses.append(response)

        self.wait_for(job, "began")

    def hold_lock(self, job: str, **options: Any) -> None:
        """Start a job that stays in its block until `release`, and wait until it has the lock."""
        self.start(job, holds_lock=True, **options)
        self.wait_for(job, "locked")

    def release(self, job: str) -> None:
        self.journal.record(job, "release")

    def expire(self, job: str) -> None:
        """Make a job's time limit expire, and wait until it has taken effect."""
        if self.worker.time_limit == "celery":
            # Celery's main process sends this signal at the soft time limit.
            os.kill(int(self.wait_for(job, "began")), signal.SIGUSR1)
        else:
            self.journal.record(job, "expire")

        if self.worker.time_limit == "asyncio":
            assert self.wait_for(job, "cancelled") == "True"
        else:
            self.wait_for(job, "outcome")

    def wait_for(self, job: str, event: str) -> str:
        """Wait until a job records an event, and return the event's detail."""
        self._wait_until(lambda: self.journal.read(job, event), f"{job} records {event}")
        return self.journal.read(job, event)[0]

    def wait_for_log(self, text: str) -> None:
        self._wait_until(lambda: text in self.log, f"the log has {text!r}")

    def wait_for_tickets(self, count: int) -> None:
        """Wait until the database's lock queue has exactly `count` tickets."""
        self._wait_until(lambda: self._count_tickets() == count, f"the queue has {count} tickets")

    def finish(self) -> dict[str, Result]:
        """Wait for all jobs, check that they left nothing behind, and return their results."""
        jobs = list(self._jobs)
        for job in jobs:
            self.wait_for(job, "outcome")

        # This comes before the next jobs, which would evict an abandoned ticket.
        self.wait_for_tickets(0)

        for server in self._ports:
            job = f"last-{server}"
            self.start(job, server=server)
            self.wait_for(job, "outcome")
            assert self._result(job) == Result("committed", rows=1, on_commit_calls=1)

        for response in self._responses:
            assert response.result().status == 200

        sold = self._query("SELECT sold FROM shop_total")
        assert sold == self._query("SELECT count(*) FROM shop_sale WHERE is_counted")
        assert "Traceback" not in self.log

        return {job: self._result(job) for job in jobs}

    def _wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition, but fail as soon as a server logs a traceback."""
        wait_until(lambda: "Traceback" in self.log or condition(), what=what, seconds=SECONDS)
        assert "Traceback" not in self.log

    def _count_tickets(self) -> int:
        if self._query(f"SELECT count(*) FROM sqlite_master WHERE name = '{QUEUE}'") == [[0]]:
            return 0  # the first lock creates the table

        [[count]] = self._query(f"SELECT count(DISTINCT ticket) FROM {QUEUE}")
        return int(count)

    def _result(self, job: str) -> Result:
        [outcome] = self.journal.read(job, "outcome")
        [[rows]] = self._query(f"SELECT count(*) FROM shop_sale WHERE job = '{job}'")
        return Result(outcome, rows, len(self.journal.read(job, "on_commit")))

    def _query(self, sql: str, path: str = "/db/query") -> Any:
        [result] = post(self._node_url, path, [sql])["results"]
        assert "error" not in result, result
        return result.get("values")

    def _start_server(self, server: int) -> None:
        port = free_port()
        self._ports[server] = port
        folder = self._folder / f"server-{server}"
        folder.mkdir()

        process = Process(
            [sys.executable, "-m", *self.worker.command.format(port=port).split()],
            self._folder / "log",
            folder,
            JOURNAL=str(self.journal.folder),
            PYTHONPATH=str(ROOT),
            TIME_LIMIT=self.worker.time_limit,
            **self._environment,
        )
        self.enter_context(process)
        if self.worker.time_limit != "celery":
            process.wait_for_port(port)
