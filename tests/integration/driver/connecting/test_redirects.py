"""Redirects when the leader's advertised address takes the client to a different database."""

import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import requests

import pyrqlite
from tests.support.clients import Connect
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.rqlited import NodeOptions, RqlitedCluster, User, running_cluster, running_node
from tests.support.servers import Start

pytestmark = pytest.mark.cluster
LOGIN: dict[str, Any] = {"user": "app", "password": "secret"}


class ForeignServer(HTTPServer):
    """Records requests, and responds with a real node's status, or with HTTP 401 if `is_locked`."""

    def __init__(self, status: bytes) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.status, self.is_locked = status, False
        self.seen: list[tuple[str, str | None]] = []


class Handler(BaseHTTPRequestHandler):
    server: ForeignServer

    def do_GET(self) -> None:
        self.server.seen.append((self.path, self.headers["Authorization"]))
        self.send_response(401 if self.server.is_locked else 200)
        self.send_header("Content-Length", str(len(self.server.status)))
        self.end_headers()
        self.wfile.write(self.server.status)

    def do_POST(self) -> None:
        self.do_GET()


@pytest.fixture(scope="module")
def foreign_server(
    rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ForeignServer]:
    with running_node(rqlited_binary, tmp_path_factory.mktemp("foreign")) as node:
        status = requests.get(f"{node.url}/status?key=store", timeout=10).content
    with ForeignServer(status) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def tunnelled_cluster(foreign_server: ForeignServer, start_for_module: Start) -> RqlitedCluster:
    options = NodeOptions(
        foreign_keys=True,
        users=(User("app", "secret", ("all",)),),
        raft_timeout="1s",
        extra=("-join-as", "app", "-http-adv-addr", f"127.0.0.1:{foreign_server.server_port}"),
    )
    cluster = start_for_module(running_cluster, "own", options=options)
    url = cluster.leader().url
    with closing(pyrqlite.connect(url, autocommit=True, discovery=False, **LOGIN)) as connection:
        connection.execute("CREATE TABLE t (a)")
    return cluster


@pytest.mark.parametrize("client", ["sync", "async", "session"])
@pytest.mark.parametrize(("discovery", "is_locked"), [(True, False), (True, True), (False, False)])
def test_foreign_server_gets_no_write_and_no_unrequested_password(
    tunnelled_cluster: RqlitedCluster,
    foreign_server: ForeignServer,
    connect_autocommit: Connect,
    tmp_path: Path,
    client: str,
    discovery: bool,
    is_locked: bool,
) -> None:
    foreign_server.seen, foreign_server.is_locked = [], is_locked
    with requests.Session() as session:
        session.auth = ("app", "secret")
        login: dict[str, Any] = {"session": session} if client == "session" else LOGIN
        io_mode = ASYNCIO if client == "async" else SYNC
        connection = connect_autocommit(
            tunnelled_cluster.followers()[0].url, io_mode=io_mode, discovery=discovery, **login
        )
        connection.execute("DELETE FROM t")
        connection.execute("INSERT INTO t VALUES (1)")
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]
        if io_mode is SYNC:
            connection.admin.backup(tmp_path / "copy")

        expected: set[tuple[str, str | None]] = set()
        if discovery:
            expected.add(("/status?key=store", None))
        if is_locked:
            expected.add(("/status?key=store", "Basic " + b64encode(b"app:secret").decode()))
        assert set(foreign_server.seen) == expected

        if io_mode is SYNC:
            connection.admin.load(tmp_path / "copy")
            assert set(foreign_server.seen) == expected


def test_own_leader_is_followed(
    rqlited_cluster: RqlitedCluster, connect_autocommit: Connect, transport: dict[str, Any]
) -> None:
    connect_autocommit(rqlited_cluster.leader().url).execute("DROP TABLE IF EXISTS t")
    connection = connect_autocommit(rqlited_cluster.followers()[0].url, **transport)
    connection.execute("SELECT 1")
    assert str(connection._session.cluster.nodes.leader) == rqlited_cluster.leader().url


def test_translated_address_receives_the_password(
    tunnelled_cluster: RqlitedCluster, connect_autocommit: Connect
) -> None:
    leader = tunnelled_cluster.leader().url
    connection = connect_autocommit(
        tunnelled_cluster.followers()[0].url, translate_address=lambda url: leader, **LOGIN
    )
    connection.execute("SELECT 1")
    assert str(connection._session.cluster.nodes.leader) == leader
