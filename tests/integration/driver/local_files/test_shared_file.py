"""Several processes share a database file: one process opens it and serves the others."""

import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from rqlite_embedded import DatabaseInUse, open_database
from tests import ROOT
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.plain_http import basic_authorization, send_once
from tests.support.rqlited import free_port, wait_until

# Writes 0, 1, 2 ... and prints each number after it was acknowledged.
WRITER = """
import itertools, sys, pyrqlite
with pyrqlite.connect(sys.argv[1], autocommit=True, exactly_once=True) as connection:
    for number in itertools.count():
        connection.execute("INSERT INTO t VALUES (?, ?)", (sys.argv[2], number))
        assert connection.execute("SELECT ?", (number,)).fetchone() == (number,)
        print(number, flush=True)
"""


class Writer:
    """A process that writes until it is killed."""

    def __init__(self, target: str, name: str) -> None:
        self.name = name
        self.acknowledged = -1
        self.process = subprocess.Popen(
            [sys.executable, "-c", WRITER, target, name], stdout=subprocess.PIPE, text=True
        )

    def wait_for(self, count: int) -> None:
        """Wait until the given number of additional writes have been acknowledged."""
        assert self.process.stdout is not None
        for _ in range(count):
            line = self.process.stdout.readline()
            assert line, f"writer {self.name} has failed"
            self.acknowledged = int(line)

    def end(self, number: signal.Signals) -> None:
        self.process.send_signal(number)
        rest = self.process.communicate()[0].split("\n")
        self.acknowledged = int(([str(self.acknowledged), *rest[:-1]])[-1])


@contextmanager
def writers(target: str, count: int) -> Iterator[list[Writer]]:
    with ExitStack() as stack:
        started = []
        for number in range(count):
            started.append(Writer(target, str(number)))
            stack.enter_context(started[-1].process)
            stack.callback(started[-1].process.kill)
        yield started


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_another_process_takes_over(tmp_path: Path, number: signal.Signals) -> None:
    target = f"file:{tmp_path / 'kept'}"
    with pyrqlite.connect(target, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (who TEXT, number INTEGER)")
    with writers(target, 3) as all_writers:
        for ended in range(3):
            for writer in all_writers[ended:]:
                writer.wait_for(20)
            all_writers[ended].end(number)
    with pyrqlite.connect(target) as connection:
        stored = connection.execute(
            "SELECT who, count(*), max(number) FROM t GROUP BY who ORDER BY who"
        ).fetchall()
    for writer, (who, count, last) in zip(all_writers, stored, strict=True):
        assert who == writer.name
        assert count == last + 1  # each exactly once
        assert last - writer.acknowledged in (0, 1)


APP = """
import os
from examples.todo_service import make_app
from starlette.responses import JSONResponse
app = make_app({target!r})
app.add_route("/pid", lambda request: JSONResponse(os.getpid()))
"""


@pytest.mark.slow
def test_the_workers_of_a_web_server_share_a_file(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP.format(target=f"file:{tmp_path / 'kept'}"))
    port = free_port()
    command = [sys.executable, "-m", "uvicorn", "app:app", "--workers", "2", "--port", str(port)]
    paths = os.pathsep.join([str(tmp_path), str(ROOT)])
    server = subprocess.Popen(
        [*command, "--log-level", "warning"], env={**os.environ, "PYTHONPATH": paths}
    )

    def call_api(method: str, path: str, body: bytes | None = None) -> Any:
        response = send_once(f"http://127.0.0.1:{port}", method, path, body)
        assert response.status == 200, response
        return response.json

    def workers(count: int) -> set[int]:
        seen: set[int] = set()

        def look() -> bool:
            with suppress(OSError):
                seen.add(call_api("GET", "/pid"))
            return len(seen) == count

        wait_until(look, what="every worker has responded")
        return seen

    def add(number: int) -> bool:
        """Return whether the write was acknowledged. A killed worker sends no response."""
        try:
            return bool(call_api("POST", "/todos", b'{"texts": ["%d"]}' % number)["added"])
        except OSError, HTTPException:
            return False

    try:
        first = workers(2)
        with ThreadPoolExecutor(4) as pool:
            added = pool.map(add, range(200))
            assert next(added)
            os.kill(min(first), signal.SIGKILL)
            acknowledged = [0, *(number for number, done in enumerate(added, 1) if done)]
        stored = [int(todo["text"]) for todo in call_api("GET", "/todos")]
        assert set(stored) >= set(acknowledged)
        assert len(stored) == len(set(stored))
        assert len(acknowledged) > 100
        assert len(workers(2) - first) == 1
    finally:
        server.terminate()
        server.wait()


def test_a_read_outlives_the_process_that_serves_it(tmp_path: Path) -> None:
    path = tmp_path / "kept"
    target = f"file:{path}"
    script = "import sys, pyrqlite; c = pyrqlite.connect(sys.argv[1]); print(1, flush=True); sys.stdin.read()"
    slow_if_filled = f"SELECT ({SLOW_QUERY}) FROM t"
    with (
        subprocess.Popen(
            [sys.executable, "-c", script, target], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as server,
        ThreadPoolExecutor(1) as pool,
    ):
        assert server.stdin is not None
        assert server.stdout is not None
        server.stdout.readline()
        url, password = Path(f"{path}-lock").read_text()[32:].split()

        def count_reads() -> int:
            headers = {"Authorization": basic_authorization("process", password)}
            return int(send_once(url, "GET", "/debug/vars", None, headers).json["http"]["queries"])

        with pyrqlite.connect(target, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (a)")
            connection.execute("INSERT INTO t VALUES (1)")
            connection.execute("SELECT 1").fetchall()
            before = count_reads()
            reading = pool.submit(lambda: connection.execute(slow_if_filled).fetchall())
            wait_until(lambda: count_reads() > before, what="another read")
            connection.execute("DELETE FROM t")
            server.stdin.close()
            assert reading.result(60) == []


def test_a_forked_process_uses_the_file_of_its_parent(tmp_path: Path) -> None:
    script = """
import os, sys, pyrqlite
connection = pyrqlite.connect(sys.argv[1], autocommit=True)
connection.execute("CREATE TABLE t (who TEXT)")
child = os.fork()
who = "parent" if child else "child"
connection.execute("INSERT INTO t VALUES (?)", (who,))
with pyrqlite.connect(sys.argv[1], autocommit=True) as another:
    another.execute("INSERT INTO t VALUES (?)", (who,))
if child:
    assert os.waitpid(child, 0)[1] == 0
    print(connection.execute("SELECT who, count(*) FROM t GROUP BY who").fetchall())
"""
    finished = subprocess.run(
        [sys.executable, "-c", script, f"file:{tmp_path / 'kept'}"],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert finished.stdout == "[('child', 2), ('parent', 2)]\n", finished.stderr


def test_a_forked_process_takes_over_from_its_parent(tmp_path: Path) -> None:
    script = """
import os, signal, subprocess, sys, pyrqlite
target, reader = sys.argv[1:]
connection = pyrqlite.connect(target, autocommit=True)
connection.execute("CREATE TABLE t (number INTEGER)")
read, write = os.pipe()
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
os.close(write)
os.read(read, 1)  # returns when the parent has ended
connection.execute("INSERT INTO t VALUES (1)")
subprocess.run([sys.executable, "-c", reader], check=True)
connection.execute("INSERT INTO t VALUES (2)")
print("acknowledged", flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
    path = tmp_path / "kept"
    # SQLite deletes the WAL when it believes that the last connection has closed.
    reader = f"import sqlite3; sqlite3.connect({str(path)!r}).execute('SELECT * FROM t').fetchall()"
    finished = subprocess.run(
        [sys.executable, "-c", script, f"file:{path}", reader],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert finished.stdout == "acknowledged\n", finished.stderr
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT number FROM t").fetchall() == [(1,), (2,)]


def test_only_the_owner_can_read_the_lock_file(tmp_path: Path) -> None:
    with pyrqlite.connect(f"file:{tmp_path / 'kept'}"):
        assert os.stat(tmp_path / "kept-lock").st_mode & 0o077 == 0


def test_a_readable_lock_file_gets_no_password(tmp_path: Path) -> None:
    lock = tmp_path / "kept-lock"
    lock.write_text("5000".ljust(32))
    lock.chmod(0o644)

    with lock.open() as opened_earlier, pyrqlite.connect(f"file:{tmp_path / 'kept'}"):
        assert opened_earlier.read().split() == ["5000"]
        assert lock.stat().st_mode & 0o077 == 0
        assert int(lock.read_text().split()[0]) >= 5000
        with pytest.raises(DatabaseInUse):
            open_database(tmp_path / "kept")


def test_a_program_that_takes_the_port_gets_nothing(tmp_path: Path) -> None:
    path = tmp_path / "kept"
    owner = open_database(path)
    url, _ = Path(f"{path}-lock").read_text()[32:].split()
    received = []

    class Other(BaseHTTPRequestHandler):
        def do_OPTIONS(self) -> None:
            received.append((self.command, self.headers["Authorization"]))
            self.send_response_only(200)
            self.send_header("Content-Length", "32")
            self.end_headers()
            self.wfile.write(bytes(32))

        do_GET = do_POST = do_OPTIONS
        protocol_version = "HTTP/1.1"

    with closing(pyrqlite.connect(f"file:{path}", autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        owner.close()

        port = int(url.rpartition(":")[2])
        with (
            ThreadingHTTPServer(("127.0.0.1", port), Other) as other,
            ThreadPoolExecutor(1) as pool,
        ):
            pool.submit(other.serve_forever, 0.01)
            try:
                connection.execute("INSERT INTO t VALUES ('private')")
            finally:
                other.shutdown()

        assert connection.execute("SELECT a FROM t").fetchall() == [("private",)]
    assert received == [("OPTIONS", None)]
