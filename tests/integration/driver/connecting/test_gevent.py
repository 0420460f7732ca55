"""The driver works whether gevent patches the standard library before or after its import."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from urllib.request import urlopen

import pytest
import trustme

import pyrqlite
from rqlite_embedded import TLS, EmbeddedServer, Options
from tests import ROOT
from tests.support.properties import slow_except
from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(
    sys.platform == "win32" or not find_spec("gevent"), reason="needs gunicorn and gevent"
)
STOCK = "CREATE TABLE stock (id INTEGER PRIMARY KEY, sold INTEGER); INSERT INTO stock VALUES (1, 0)"


@contextmanager
def gunicorn(url: str, *arguments: str) -> Iterator[str]:
    """Serve `gevent_site` and yield its address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        command = f"-m gunicorn -k gevent -w 2 --no-control-socket -b fd://{listener.fileno()}"
        process = subprocess.Popen(
            [sys.executable, *command.split(), *arguments, "gevent_site"],
            cwd=Path(__file__).parent,
            env={**os.environ, "DATABASE_URL": url},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    with process:
        try:
            yield address
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def buy(address: str) -> int:
    with urlopen(address, timeout=60) as response:
        return int(response.read())


def check_sales(url: str, *arguments: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(STOCK)
    views = ["dbapi", "shared", "sqlalchemy", "django"]
    if arguments == ("--preload",):
        views.remove("django")  # Django itself would give every greenlet the same connection
    sales: list[int] = []
    with ThreadPoolExecutor(8) as users, gunicorn(url, *arguments) as address:
        for view in views:
            sales += users.map(buy, [f"{address}/{view}"] * 16)
    assert sorted(sales) == list(range(1, 16 * len(views) + 1))


@pytest.mark.parametrize("has_replica", [False, True])
@pytest.mark.parametrize(
    "order",
    slow_except(
        ["import, fork, patch", "fork, patch, import", "import, patch, fork"], "import, patch, fork"
    ),
)
def test_requests_for_one_row(
    server: RunningServer, tmp_path: Path, order: str, has_replica: bool
) -> None:
    config = tmp_path / "gunicorn.conf.py"
    config.write_text("import pyrqlite.sqlite3, gevent.monkey; gevent.monkey.patch_all()")
    arguments = {
        "import, fork, patch": ["--preload"],
        "fork, patch, import": [],
        "import, patch, fork": ["--preload", f"--config={config}"],
    }[order]
    replica = f"&replica={tmp_path}/replica.db" if has_replica else ""
    check_sales(f"{server.url}/?timeout=20{replica}", *arguments)


@pytest.fixture
def tls_url(tmp_path: Path) -> Iterator[str]:
    authority, ca, cert = trustme.CA(), str(tmp_path / "ca.pem"), str(tmp_path / "node.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(cert)
    with EmbeddedServer(options=Options(tls=TLS(cert, cert))) as server:
        yield f"{server.url}/?timeout=20&ca_cert={ca}"


def run_script(script: str, target: str) -> None:
    subprocess.run(
        [sys.executable, "-c", script, target],
        cwd=ROOT,
        check=True,
        timeout=120,
    )


def test_tls_works_before_and_after_patching(tls_url: str) -> None:
    script = """
import sys, gevent.monkey, pyrqlite
pyrqlite.connect(sys.argv[1]).execute("SELECT * FROM sqlite_schema")
gevent.monkey.patch_all()
connection = pyrqlite.connect(sys.argv[1], connect_timeout=30)  # opens its own sockets
connection.execute("SELECT * FROM sqlite_schema")
"""
    run_script(script, tls_url)


def test_greenlets_open_an_embedded_database_once(tmp_path: Path) -> None:
    script = """
import sys, gevent.monkey, gevent.pool, pyrqlite.sqlite3, rqlite_embedded.local
gevent.monkey.patch_all()
def visit(number):
    connection = pyrqlite.connect(sys.argv[1], autocommit=True)
    connection.execute("CREATE TABLE IF NOT EXISTS visit (id INTEGER PRIMARY KEY)")
    connection.execute("INSERT INTO visit VALUES (?)", [number])
    return connection
connections = gevent.pool.Pool().map(visit, range(8))
assert len({id(connection._session.database) for connection in connections}) == 1
assert connections[0].execute("SELECT count(*) FROM visit").fetchone() == (8,)
"""
    run_script(script, f"file:{tmp_path}/app.db")


def test_greenlets_run_during_a_slow_query_and_can_stop_it(server: RunningServer) -> None:
    script = """
import gevent.monkey; gevent.monkey.patch_all()
import sys, pyrqlite, pyrqlite.events
from pyrqlite._transaction.workspace import statement_watch
statement_watch._SECONDS_PER_TURN = 0
connection = pyrqlite.connect(sys.argv[1])
connection.executescript("CREATE TABLE score (id INTEGER PRIMARY KEY)")
connection.executemany("INSERT INTO score VALUES (?)", [[n] for n in range(500)])
query = "SELECT count(*) FROM score a, score b WHERE a.id + b.id >= 0"
calls = []
pyrqlite.events.listeners.append(calls.append)
assert connection.execute(query).fetchone() == (250_000,)
assert not calls[-1].dry_runs

check = statement_watch.StatementWatch.check
def kill_and_check(watch):
    worker.kill(block=False)
    check(watch)
statement_watch.StatementWatch.check = kill_and_check
worker = gevent.spawn(connection.execute, query)
assert isinstance(worker.get(), gevent.GreenletExit)
connection.rollback()
"""
    run_script(script, server.url)


def test_greenlets_share_commits(server: RunningServer) -> None:
    script = """
import sys, gevent.monkey, gevent.pool, pyrqlite.sqlite3
gevent.monkey.patch_all()
def write(sql):
    connection = pyrqlite.connect(sys.argv[1], autocommit=True)
    connection.execute(sql)
    return connection.last_write()
write("CREATE TABLE visit (page TEXT)")
insert = "INSERT INTO visit VALUES ('/')"
write(insert)
raft_indexes = set(gevent.pool.Pool().map(write, [insert] * 40))
assert None not in raft_indexes and len(raft_indexes) < 30, raft_indexes
"""
    run_script(script, server.url)


@pytest.mark.every_case
@pytest.mark.parametrize("early_import", ["", "import pyrqlite.sqlite3"], ids=["after", "before"])
def test_greenlets_are_callers_like_threads(server: RunningServer, early_import: str) -> None:
    script = f"""
{early_import}
import gevent.monkey; gevent.monkey.patch_all()
import sys, pyrqlite
from pyrqlite._database.state import lock_queue
from tests.support.interrupts import time_limit
lock_queue.SLOW_SECONDS = 0  # releasing the lock logs the caller's name
connection = pyrqlite.connect(sys.argv[1], autocommit=True)
def read():
    return connection.execute("SELECT n FROM t").fetchone()
def request():
    connection.executescript("BEGIN IMMEDIATE; CREATE TABLE t (n); INSERT INTO t VALUES (0)")
    connection.commit()
    with time_limit(connection):
        connection.execute("UPDATE t SET n = n + 1")
    assert gevent.spawn(read).get() == (1,)
    assert connection._session.interrupted_writes  # kept while this greenlet may call again
gevent.spawn(request).get()
gevent.idle()
assert gevent.spawn(read).get() == (1,)
assert not connection._session.interrupted_writes
"""
    run_script(script, server.url)


def test_poller_does_not_survive_a_fork(server: RunningServer, tmp_path: Path) -> None:
    """Greenlets keep running in a child, where they would read the parent's responses."""
    script = """
import gevent.monkey; gevent.monkey.patch_all()
import gevent.event, os, socket, sys, threading, pyrqlite
polling, sendall = gevent.event.AsyncResult(), socket.socket.sendall
def send(sock, data):
    sendall(sock, data)
    if threading.current_thread().name == "pyrqlite file" and not polling.ready():
        polling.set((gevent.getcurrent(), sock))
        gevent.event.Event().wait()  # the fork happens during this request
socket.socket.sendall = send
connection = pyrqlite.connect(sys.argv[1], autocommit=True)
connection.execute("CREATE TABLE visit (page TEXT)")
connection.execute("SELECT * FROM visit")
poller, sock = polling.get()
if not (child := os.fork()):
    assert sock.fileno() == -1
    assert connection.execute("INSERT INTO visit VALUES ('/') RETURNING *").fetchall() == [("/",)]
    gevent.idle()
    assert poller.dead
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
"""
    run_script(script, f"{server.url}/?replica={tmp_path}/replica.db")
