"""The embedded server as a process: durability, exclusive file access and shutdown."""

import json
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, RemoteDisconnected
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from rqlite_embedded import DatabaseInUse, EmbeddedServer, open_database
from tests.integration.embedded.api_client import in_process
from tests.integration.embedded.processes import end_under_load, stored_keys
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.plain_http import PlainClient, send_once
from tests.support.rqlited import wait_until
from tests.support.servers import embedded_process


def test_acknowledged_writes_survive_a_kill(tmp_path: Path) -> None:
    acknowledged = end_under_load(tmp_path, signal.SIGKILL) | end_under_load(
        tmp_path, signal.SIGKILL
    )
    assert stored_keys(tmp_path) >= acknowledged


def test_sigterm_stores_exactly_the_acknowledged_writes(tmp_path: Path) -> None:
    acknowledged = end_under_load(tmp_path, signal.SIGTERM)
    assert stored_keys(tmp_path) == acknowledged


def test_log_index_increases_across_restarts(tmp_path: Path) -> None:
    def write(url: str) -> int:
        reply = send_once(url, "POST", "/db/execute?raft_index", b'["SELECT 1"]')
        return reply.json["raft_index"]

    with embedded_process(tmp_path) as (_, url):
        killed = write(url)
    with embedded_process(tmp_path) as (server, url):
        stopped = write(url)
        server.send_signal(signal.SIGTERM)
        assert server.wait(20) == 0
    with embedded_process(tmp_path) as (_, url):
        assert write(url) == stopped + 1
    assert killed < stopped


def test_signal_during_startup_exits_cleanly(tmp_path: Path) -> None:
    """A supervisor may send a signal as soon as the port accepts connections."""
    program = """
import signal, sys
from rqlite_embedded import EmbeddedServer, cli
start = EmbeddedServer.start
EmbeddedServer.start = lambda server: (start(server), signal.raise_signal(signal.SIGTERM))[0]
sys.exit(cli.main())
"""
    command = [sys.executable, "-c", program, "-http-addr", "127.0.0.1:0", str(tmp_path)]
    assert subprocess.run(command, capture_output=True, timeout=20).returncode == 0


def test_a_second_process_is_refused(tmp_path: Path) -> None:
    with embedded_process(tmp_path) as (server, url):
        second = subprocess.run(
            [sys.executable, "-m", "rqlite_embedded", "-http-addr", "127.0.0.1:0", str(tmp_path)],
            capture_output=True,
            text=True,
            timeout=20,
        )
        assert second.returncode == 1
        assert f"db.sqlite open: connect to {url}\n" in second.stderr
        assert server.poll() is None


def test_a_second_handler_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "app.db"
    with open_database(path) as handler:
        in_process(handler).execute("CREATE TABLE t (a)")
        for name in (str(path), f"file:{path}"):
            try:
                open_database(name)
            except DatabaseInUse:
                continue
            raise AssertionError(name)
    with open_database(f"file:{path}") as handler:
        assert in_process(handler).column("SELECT a FROM t") == []


def test_a_closed_handler() -> None:
    handler = open_database()
    handler.close()
    handler.close()
    with pytest.raises(RuntimeError, match="closed"):
        handler.handle("GET", "/readyz", {}, b"")


def test_sigterm_ends_a_busy_server(tmp_path: Path) -> None:
    body = json.dumps([SLOW_QUERY]).encode()
    with embedded_process(tmp_path) as (server, url), ThreadPoolExecutor(1) as pool:
        with PlainClient(url) as client:
            long = pool.submit(send_once, url, "POST", "/db/query", body)
            wait_until(
                lambda: "queries" in client.send("GET", "/debug/vars").json["http"],
                what="the query runs",
            )
        server.send_signal(signal.SIGTERM)
        assert server.wait(20) == 0
        with pytest.raises(RemoteDisconnected):  # a response would suggest a SQL error
            long.result(20)
    assert not (tmp_path / "db.sqlite-wal").exists()


# A server with a function that waits, to stand in for a call that cannot be interrupted.
SERVER_WITH_WAIT = """
import sys, threading
from rqlite_embedded._store import extensions
from rqlite_embedded.cli import main

def add_functions(connection):
    connection.create_scalar_function("wait", lambda: threading.Event().wait(60), 0)

extensions.add_functions = add_functions
sys.exit(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("endpoint", ["query", "execute"])
def test_a_signal_ends_a_server_that_cannot_be_interrupted(
    tmp_path: Path, number: signal.Signals, endpoint: str
) -> None:
    with (
        embedded_process(tmp_path, "-extensions", program=("-c", SERVER_WITH_WAIT)) as (
            server,
            url,
        ),
        PlainClient(url) as client,
    ):
        client.send("POST", "/db/execute", b'["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]')
        with closing(HTTPConnection(urlsplit(url).netloc)) as stuck:
            body = ["SELECT wait()" if endpoint == "query" else "INSERT INTO t SELECT wait()"]
            stuck.request("POST", f"/db/{endpoint}", json.dumps(body))
            counter = {"queries": 1} if endpoint == "query" else {"executions": 2}
            wait_until(
                lambda: counter.items() <= client.send("GET", "/debug/vars").json["http"].items(),
                what="the statement runs",
            )
            count = b'["SELECT count(*) FROM t"]'
            for _ in range(5):
                reply = client.send("POST", "/db/query", count)
                assert reply.json["results"][0]["values"] == [[1]]
            server.send_signal(number)
            assert server.wait(10) == 0
            with pytest.raises(ConnectionError):  # the statement was still running at exit
                stuck.getresponse()
    with embedded_process(tmp_path) as (_, url):
        reply = send_once(url, "POST", "/db/query", count)
        assert reply.json["results"][0]["values"] == [[1]]


def test_data_directory_can_be_reopened_as_a_file(tmp_path: Path) -> None:
    directory = tmp_path / "deep" / "data"
    for _ in range(2):
        with EmbeddedServer(directory) as server:
            create = b'["CREATE TABLE IF NOT EXISTS t (a)", "INSERT INTO t VALUES (1)"]'
            send_once(server.url, "POST", "/db/execute", create)
    with open_database(directory / "db.sqlite") as handler:
        assert in_process(handler).column("SELECT a FROM t") == [1, 1]


def test_a_memory_database_leaves_nothing() -> None:
    with EmbeddedServer(":memory:") as server:
        reply = send_once(server.url, "GET", "/status?key=store.sqlite3.path")
        path = Path(reply.json)
        assert path.exists()
    assert not path.parent.exists()
    server.stop()


def test_a_port_that_is_taken(http_server: EmbeddedServer) -> None:
    from rqlite_embedded import Options

    try:
        EmbeddedServer(None, Options(port=http_server.port)).start()
    except OSError:
        return
    raise AssertionError("two servers on one port")


FORK = """
import os, signal, sys, pyrqlite
from rqlite_embedded import EmbeddedServer, open_database
with open_database("app.db"), EmbeddedServer() as server:
    if not os.fork():
        signal.alarm(10)
        sys.exit()
    assert os.wait()[1] == 0
    for address in ("file:app.db", server.url):
        pyrqlite.connect(address, autocommit=True).execute("CREATE TABLE t (a)")
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_a_forked_process_does_not_stop_the_servers_of_its_parent(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", FORK], cwd=tmp_path, check=True, timeout=30)
