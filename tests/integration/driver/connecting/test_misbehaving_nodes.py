"""Misbehaving nodes, host names with several addresses, IPv6 and concurrent leader discovery."""

import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import tenacity

from pyrqlite import Connection, OperationalError
from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import find_leader
from pyrqlite._database.delivery.send import send_statements
from pyrqlite._protocol.endpoints import EXECUTE
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import Request, RequestKind, Response
from pyrqlite.node import Node
from pyrqlite.options import Options as DriverOptions
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import Connect
from tests.support.servers import RunningServer

OK = json.dumps({"results": [{"rows_affected": 1}]}).encode()
CannedResponse = tuple[int, dict[str, str], bytes]


def write(connection: Connection) -> None:
    """Send a single write request."""
    connection._run(
        send_statements(connection._session, EXECUTE, ["DELETE FROM t"], 3.0, RequestKind.WRITE)
    )


class FakeNode:
    """An HTTP server that returns canned responses and records the requests it receives."""

    def __init__(self, respond: Callable[[str], CannedResponse]) -> None:
        self.received: list[tuple[str, dict[str, str]]] = []
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler(respond))
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._server.server_address[1]}"

    def __enter__(self) -> FakeNode:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._server.shutdown()
        self._thread.join(10)
        self._server.server_close()

    def _handler(self, respond: Callable[[str], CannedResponse]) -> type[BaseHTTPRequestHandler]:
        received = self.received

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers.get("content-length", 0)))
                received.append((self.path, {k.lower(): v for k, v in self.headers.items()}))
                status, headers, body = respond(self.path)
                self.send_response(status)
                for name, value in {**headers, "Content-Length": str(len(body))}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_POST

            def log_message(self, format: str, *args: object) -> None:
                """Suppress the access log."""

        return Handler


@pytest.fixture
def fake_node() -> Iterator[Callable[[Callable[[str], CannedResponse]], FakeNode]]:
    with ExitStack() as stack:
        yield lambda respond: stack.enter_context(FakeNode(respond))


Lying = Callable[[Callable[[str], CannedResponse]], FakeNode]


def redirect_to(url: str) -> Callable[[str], CannedResponse]:
    return lambda path: (301, {"Location": url}, b"")


class TestRedirects:
    @pytest.mark.parametrize("length", [1, 2, 3])
    def test_redirect_loops_terminate(
        self, fake_node: Lying, connect_autocommit: Connect, length: int
    ) -> None:
        urls: list[str] = []
        fake_nodes = [
            fake_node(lambda path, n=n: redirect_to(urls[(n + 1) % length])(path))  # type: ignore[misc]
            for n in range(length)
        ]
        urls += [f"http://{node.address}/" for node in fake_nodes]
        # A deadline could expire during a request and make its outcome unknown.
        connection = connect_autocommit(
            urls[0], retry=tenacity.Retrying(stop=tenacity.stop_after_attempt(5))
        )
        with pytest.raises(OperationalError, match="nothing was applied"):
            write(connection)
        assert sum(len(node.received) for node in fake_nodes) < 200

    def test_repeated_redirects_to_a_closed_port(
        self, fake_node: Lying, connect_autocommit: Connect
    ) -> None:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            node = fake_node(redirect_to(f"http://127.0.0.1:{closed.getsockname()[1]}/"))
            retry = tenacity.Retrying(stop=tenacity.stop_after_attempt(5))
            connection = connect_autocommit(f"http://{node.address}", retry=retry)

            with pytest.raises(OperationalError, match="nothing was applied"):
                write(connection)
        assert len(node.received) < 200

    @pytest.mark.parametrize(
        "location",
        [
            "nonsense",
            "file:///etc/passwd",
            "gopher://127.0.0.1:1/",
            "http://127.0.0.1:99999/",
            "//127.0.0.1:1/",
            "http://",
        ],
    )
    def test_invalid_location(
        self,
        fake_node: Lying,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        location: str,
    ) -> None:
        node = fake_node(redirect_to(location))
        connection = connect_autocommit(f"http://{node.address}", **transport)
        with pytest.raises(OperationalError, match="cannot be followed") as caught:
            write(connection)
        assert type(caught.value) is OperationalError
        assert len(node.received) == 1

    def test_credentials_in_a_location_are_not_used(
        self, fake_node: Lying, connect_autocommit: Connect, transport: dict[str, Any]
    ) -> None:
        other = fake_node(lambda path: (200, {}, OK))
        node = fake_node(redirect_to(f"http://evil:evil@{other.address}/elsewhere?x=y#z"))
        connection = connect_autocommit(
            f"http://me:secret@{node.address},{other.address}", **transport
        )
        write(connection)
        path, headers = other.received[-1]
        assert path == node.received[-1][0]
        assert headers["authorization"] == node.received[0][1]["authorization"]
        assert headers["host"] == other.address


class TestListsOfNodes:
    """The leader returns an invalid node list."""

    def leader(self, fake_node: Lying, listed: Any) -> FakeNode:
        store = {
            "node_id": "1",
            "raft": {"state": "Leader", "term": 2, "last_contact": 0},
            "nodes": [{"id": "1"}],
        }

        def respond(path: str) -> CannedResponse:
            if path.startswith("/status"):
                return 200, {}, json.dumps(store).encode()
            if path.startswith("/nodes"):
                return 200, {}, listed if isinstance(listed, bytes) else json.dumps(listed).encode()
            return 200, {}, OK

        return fake_node(respond)

    def looked(self, connect: Connect, leader: FakeNode) -> Cluster:
        connection = connect(f"http://{leader.address}", connect_timeout=0.2)
        shared = connection._session.cluster
        shared.next_update = 0.0
        write(connection)
        write(connection)
        assert len([path for path, _ in leader.received if path.startswith("/nodes")]) == 1
        return shared

    @pytest.mark.parametrize(
        "listed",
        [
            b"",
            b"<html>",
            b"[" * 100_000,
            {"nodes": [{"id": "2", "api_addr": "http://127.0.0.1:1"}] * 3000},
            {
                "nodes": [
                    {"id": str(n), "api_addr": f"http://127.0.0.1:{n % 60 + 1}"}
                    for n in range(9999)
                ]
            },
            {
                "nodes": [
                    {"id": "2", "api_addr": "unix:///var/run/x"},
                    {"id": "3", "api_addr": "http://a b"},
                ]
            },
        ],
        ids=["nothing", "HTML", "deep", "the same", "thousands", "schemes"],
    )
    def test_bad_node_lists_are_ignored(
        self, fake_node: Lying, connect_autocommit: Connect, listed: Any
    ) -> None:
        shared = self.looked(connect_autocommit, self.leader(fake_node, listed))
        assert shared.nodes.known == list(shared.nodes.seeds)

    def test_node_with_the_wrong_id_is_ignored(
        self, fake_node: Lying, connect_autocommit: Connect
    ) -> None:
        impostor = self.leader(fake_node, {"nodes": []})
        listed = {"nodes": [{"id": "2", "api_addr": f"http://{impostor.address}"}]}
        shared = self.looked(connect_autocommit, self.leader(fake_node, listed))
        assert shared.nodes.known == list(shared.nodes.seeds)


class TestNames:
    """A host name with several addresses, the first of which is unreachable."""

    @pytest.fixture(autouse=True)
    def name(self, monkeypatch: pytest.MonkeyPatch) -> None:
        real = socket.getaddrinfo

        def find(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
            if host != "rqlite.test":
                return real(host, port, *args, **kwargs)
            return [
                (socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, int(port)))
                for address in ("127.0.0.99", "127.0.0.1")
            ]

        monkeypatch.setattr(socket, "getaddrinfo", find)

    def test_the_next_address_is_tried(
        self, server: RunningServer, connect_autocommit: Connect
    ) -> None:
        port = server.url.rpartition(":")[2]
        connection = connect_autocommit(f"http://rqlite.test:{port}")
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES (1)")
        assert connection.execute("SELECT a FROM t").fetchone() == (1,)
        [seed] = connection._session.cluster.nodes.seeds
        assert connection._session.cluster.nodes.seconds_failing(seed) == 0


def test_ipv6(connect_autocommit: Connect, transport: dict[str, Any]) -> None:
    with EmbeddedServer(None, Options(host="::1")) as server:
        connection = connect_autocommit(f"http://[::1]:{server.port}", **transport)
        connection.execute("CREATE TABLE t (a)")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)
        shared = connection._session.cluster
        assert run(find_leader(shared), shared.transport.send).leader == Node(
            "http", "::1", server.port
        )


def test_threads_share_one_leader_search() -> None:
    shared = Cluster(DriverOptions(host="a,b,c"))
    waiting: set[int] = set()
    received: list[str] = []
    all_waiting = threading.Event()

    def send(node: Node, request: Request) -> Response:
        received.append(node.host)
        assert all_waiting.wait(30)
        raft = {"state": "Leader" if node.host == "b" else "Follower", "term": 2, "last_contact": 0}
        body = json.dumps({"node_id": node.host, "raft": raft, "nodes": []}).encode()
        return Response(200, {}, body, node)

    def search(number: int) -> str:
        def sleep(seconds: float) -> None:
            waiting.add(number)
            if len(waiting) == 19:
                all_waiting.set()
            time.sleep(seconds)

        leader = run(find_leader(shared), send, sleep).leader
        assert leader is not None
        return leader.host

    with ThreadPoolExecutor(20) as pool:
        assert set(pool.map(search, range(20))) == {"b"}
    assert len(received) <= 6
