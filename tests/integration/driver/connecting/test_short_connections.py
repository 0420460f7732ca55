"""Opening a connection per request costs no more than reusing a connection."""

import asyncio
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import NullPool, create_engine

import pyrqlite
from pyrqlite import aio
from pyrqlite._cluster.reference_counting import MAX_IDLE
from rqlite_embedded import TLS, EmbeddedServer, Options
from tests import ROOT
from tests.support.certificates import Files
from tests.support.io_modes import SYNC, IOMode
from tests.support.meter import calls_of, measure
from tests.support.plain_http import send_once
from tests.support.proxy import Wire
from tests.support.rqlited import User, free_port, write_users
from tests.support.servers import RunningServer

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT)"
READ = "SELECT id, v FROM t WHERE id = 1"


def page(url: str, sql: str = READ, io_mode: IOMode = SYNC, **options: Any) -> Any:
    with closing(io_mode.connect(url, autocommit=True, **options)) as connection:
        return connection.execute(sql).description


@pytest.fixture
def url(server: RunningServer) -> str:
    page(server.url, TABLE)
    return server.url


@pytest.fixture
def tls_url(files: Files) -> Iterator[str]:
    with EmbeddedServer(None, Options(tls=TLS(files.cert, files.key))) as server:
        yield server.url


@pytest.fixture
def sockets(monkeypatch: pytest.MonkeyPatch) -> list[socket.socket]:
    """The sockets that the test connects. Node list updates are disabled."""
    opened, connect = [], socket.socket.connect

    def record(sock: socket.socket, address: Any) -> None:
        opened.append(sock)
        connect(sock, address)

    monkeypatch.setattr(socket.socket, "connect", record)
    monkeypatch.setattr("pyrqlite._cluster.cluster.Cluster.is_update_due", lambda *_: False)
    return opened


def cost(work: Callable[[], object], sockets: list[socket.socket]) -> tuple[int, int, int]:
    """Count the requests, Raft entries and new sockets in ten runs, after two warm-up runs."""
    for _ in range(2):
        work()
    sockets.clear()
    found = measure(lambda: [work() for _ in range(10)])
    return len(found.requests), found.entries, len(sockets)


@pytest.mark.parametrize(("sql", "entries"), [(READ, 0), ("UPDATE t SET v = 'a'", 10)])
def test_behind_a_proxy(
    url: str, io_mode: IOMode, sockets: list[socket.socket], sql: str, entries: int
) -> None:
    with Wire(int(url.rpartition(":")[2])) as wire:
        found = cost(lambda: page(f"http://{wire.address}", sql, io_mode), sockets)
    assert found == (10, entries, 0)


def test_null_pool(url: str, sockets: list[socket.socket]) -> None:
    engine = create_engine(url.replace("http", "rqlite"), poolclass=NullPool)

    def work() -> None:
        with engine.connect() as connection:
            connection.exec_driver_sql(READ)

    assert cost(work, sockets) == (10, 0, 0)


def test_connecting_takes_few_function_calls(url: str) -> None:
    assert calls_of(lambda: pyrqlite.connect(url, autocommit=True).close()) < 50


def test_new_event_loop_per_request(
    tls_url: str, files: Files, sockets: list[socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each loop needs a socket, but no new TLS context or Raft entry."""

    async def work() -> None:
        async with aio.connect(tls_url, ca_cert=files.ca, autocommit=True) as connection:
            await connection.execute(READ)

    page(tls_url, TABLE, ca_cert=files.ca)
    monkeypatch.setattr(ssl, "create_default_context", Mock(side_effect=AssertionError))
    assert cost(lambda: asyncio.run(work()), sockets) == (10, 0, 10)
    assert {sock.fileno() for sock in sockets} == {-1}


def test_a_renewed_certificate(tls_url: str, files: Files, io_mode: IOMode, tmp_path: Path) -> None:
    trusted = str(shutil.copy(files.other_ca, tmp_path / "ca.pem"))
    with closing(io_mode.connect(tls_url, ca_cert=trusted)) as connection:
        with pytest.raises(pyrqlite.OperationalError, match="certificate"):
            connection.execute("SELECT 1")
        shutil.copy(files.ca, trusted)
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_wrong_password_does_not_reuse_a_cached_login(io_mode: IOMode, tmp_path: Path) -> None:
    users = write_users([User("ann", "right", ("all",))], tmp_path)
    with EmbeddedServer(None, Options(auth=str(users))) as server:
        page(server.url, TABLE, io_mode, user="ann", password="right")
        with pytest.raises(pyrqlite.AccessDeniedError):
            page(server.url, READ, io_mode, user="ann", password="wrong")


def test_only_the_latest_clusters_are_kept(
    url: str, io_mode: IOMode, sockets: list[socket.socket]
) -> None:
    for number in range(MAX_IDLE + 4):
        page(url, READ, io_mode, user=f"tenant{number}")
    page(url, READ, io_mode, user="tenant4")
    assert [sock.fileno() >= 0 for sock in sockets] == [False] * 4 + [True] * MAX_IDLE


def test_another_server_at_the_same_address(io_mode: IOMode) -> None:
    port = free_port()
    for declared in "DATE", "TEXT":
        with EmbeddedServer(None, Options(port=port)) as server:
            send_once(
                server.url, "POST", "/db/execute", f'["CREATE TABLE t (v {declared})"]'.encode()
            )
            assert page(server.url, "SELECT v FROM t", io_mode)[0][1].upper() == declared


PROGRAM = """
import asyncio, ctypes, os, sys, uvloop, pyrqlite, pyrqlite.aio
options = dict(target=sys.argv[1], ca_cert=sys.argv[2], discovery=False)
sockets = []
sys.addaudithook(lambda event, _: event == "socket.connect" and sockets.append(os.getpid()))

def page():
    connection = pyrqlite.connect(**options)
    connection.execute("SELECT 1")
    connection.close()
    assert sockets.count(os.getpid()) == 1

async def async_page():
    async with pyrqlite.aio.connect(**options) as connection:
        await connection.execute("SELECT 1")

page()
for fork in os.fork, ctypes.PyDLL(None).fork:  # the second one runs no hooks
    if not fork():
        sys.exit(page())
    assert os.wait()[1] == 0
    page()
for module in asyncio, uvloop:
    module.run(async_page())
    loop = module.new_event_loop()
    loop.run_until_complete(async_page())
    loop.close()
"""

DJANGO = """
import asyncio, sys, django
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": sys.argv[1] + "?discovery=off"}})
django.setup()
from django.core.signals import request_finished
from django.db import connection
from tests.support.meter import measure

def page():
    connection.cursor().execute("SELECT id, v FROM t")
    request_finished.send(None)
    assert connection.connection is None

page()
sys.addaudithook(lambda event, _: event == "socket.connect" and print("a new socket"))
for work in page, lambda: asyncio.run(asyncio.to_thread(page)):  # ASGI has a thread for each request
    cost = measure(work)
    assert (len(cost.requests), cost.entries) == (1, 0)
"""


def assert_silent(program: str, *arguments: str) -> None:
    command = [sys.executable, "-Walways::ResourceWarning", "-c", program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert (done.stdout + done.stderr, done.returncode) == ("", 0), done.stderr


def test_forks_and_closed_loops_share_no_socket_and_leave_none(tls_url: str, files: Files) -> None:
    pytest.importorskip("uvloop")
    assert_silent(PROGRAM, tls_url, files.ca)


def test_django(url: str) -> None:
    assert_silent(DJANGO, url)
