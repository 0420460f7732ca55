"""The watch callback, which a transport calls while it waits for a silent node."""

import asyncio
import socket
import sys
import threading
import time
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from pyrqlite._transport import liveness
from pyrqlite._transport.sans_io import (
    NodeUnresponsive,
    Request,
    RequestKind,
    Response,
    ResponseLost,
)
from pyrqlite.node import Node
from tests.support.certificates import Files
from tests.support.socket_server import (
    SECONDS,
    Act,
    Received,
    SocketServer,
    combine_actions,
    no_response,
    respond,
    send_raw,
)
from tests.unit.transport.helpers import MakeTransport, Sink, server_context


@pytest.fixture(params=["urllib3", "loop"])
def name(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(autouse=True)
def short_probe_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the delay before the first watch call."""
    monkeypatch.setattr(liveness, "PROBE_INTERVAL", 0.01)


class Watch:
    """A watch callback that counts its calls, runs `on_call`, and returns a fixed result."""

    def __init__(
        self, name: str, verdict: bool, on_call: Callable[[], object] = lambda: None
    ) -> None:
        self.calls = 0
        self.called = threading.Event()
        self.for_transport: Callable[[], Any] = self._awaited if name == "loop" else self._look
        self._verdict = verdict
        self._on_call = on_call

    def _look(self) -> bool:
        self.calls += 1
        self.called.set()
        self._on_call()
        return self._verdict

    async def _awaited(self) -> bool:
        await asyncio.sleep(0)
        return self._look()

    def seen(self, server: SocketServer, connection: socket.socket, received: Received) -> None:
        """Keep the node silent until the watch has been called."""
        assert self.called.wait(SECONDS)


def pause(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Keep the node silent for a while."""
    threading.Event().wait(5 * liveness.PROBE_INTERVAL)


def send_watched(
    make: MakeTransport, watch: Watch, *acts: Act, timeout: float | None = None
) -> Response:
    with SocketServer(acts) as server:
        node = Node("http", "127.0.0.1", server.port)
        request = Request(
            "POST", "/x", b"[]", RequestKind.ADMIN, timeout, watch=watch.for_transport
        )
        return make().send(node, request)


def test_true_keeps_waiting(make: MakeTransport, name: str) -> None:
    watch = Watch(name, True)
    assert send_watched(make, watch, combine_actions(watch.seen, respond(b"late"))).body == b"late"
    assert watch.calls >= 1


def test_false_abandons_the_request(make: MakeTransport, name: str) -> None:
    watch = Watch(name, False)
    with pytest.raises(NodeUnresponsive, match="frozen or unreachable"):
        send_watched(make, watch, no_response)
    assert watch.calls == 1


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_download_is_watched_too(
    make: MakeTransport, name: str, scheme: str, files: Files
) -> None:
    watch, tls = (
        Watch(name, False),
        server_context(files.cert, files.key) if scheme == "https" else None,
    )
    with SocketServer([no_response], tls=tls) as server, pytest.raises(NodeUnresponsive):
        make(ca_cert=files.ca).send(
            Node(scheme, "127.0.0.1", server.port),
            Request(
                "GET",
                "/",
                None,
                RequestKind.ADMIN,
                None,
                download=Sink(),
                watch=watch.for_transport,
            ),
        )
    assert watch.calls == 1


def test_half_a_response_is_watched_too(make: MakeTransport, name: str) -> None:
    head = send_raw(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nla")
    with pytest.raises(NodeUnresponsive):
        send_watched(make, Watch(name, False), combine_actions(head, no_response), timeout=SECONDS)


def test_half_a_request_is_watched_too(make: MakeTransport, name: str) -> None:
    watch = Watch(name, False).for_transport
    request = Request("POST", "/x", b"x" * (1 << 25), RequestKind.WRITE, SECONDS, watch=watch)
    with socket.create_server(("127.0.0.1", 0)) as listener, pytest.raises(NodeUnresponsive):
        make().send(Node("http", "127.0.0.1", listener.getsockname()[1]), request)


@pytest.mark.parametrize("why", ["idle", "heartbeat"])
def test_new_socket(make: MakeTransport, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A firewall or proxy may have dropped the old connection, even if it answers keepalives."""
    request = Request("POST", "/", b"[]", RequestKind.WRITE, SECONDS)
    clock = time.monotonic
    with SocketServer([respond(b"old"), respond(b"old")], [respond(b"new")]) as server:
        transport, node = make(), Node("http", "127.0.0.1", server.port)
        transport.send(node, request)
        if why == "idle":
            monkeypatch.setattr(time, "monotonic", lambda: clock() + 16)
        assert (
            transport.send(node, request._replace(has_own_socket=why == "heartbeat")).body == b"new"
        )
        transport.close()


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux socket options")
def test_tcp_keepalive_is_enabled(make: MakeTransport, name: str) -> None:
    with mock.patch.object(socket.socket, "setsockopt") as spy:
        send_watched(make, Watch(name, True), respond(b""))
    options = {call.args[-3:] for call in spy.call_args_list}
    assert (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1) in options
    assert (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 7000) in options


def test_watch_errors_propagate(make: MakeTransport, name: str) -> None:
    def fail() -> None:
        raise RuntimeError("interrupted")

    with pytest.raises(RuntimeError, match="interrupted"):
        send_watched(make, Watch(name, True, fail), no_response)


def test_watch_is_not_called_after_the_timeout(make: MakeTransport, name: str) -> None:
    watch = Watch(name, True)
    with pytest.raises(ResponseLost, match=r"0\.009 s"):
        send_watched(make, watch, no_response, timeout=0.009)
    assert watch.calls == 0


def test_watch_does_not_extend_the_timeout(make: MakeTransport, name: str) -> None:
    watch = Watch(name, True)
    with pytest.raises(ResponseLost, match=r"within 1 s"):
        send_watched(make, watch, no_response, timeout=1)
    assert watch.calls >= 1


def test_partial_response_can_finish_after_a_watch_call(make: MakeTransport, name: str) -> None:
    head = send_raw(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nla")
    watch = Watch(name, True)
    assert (
        send_watched(make, watch, combine_actions(watch.seen, head, send_raw(b"te"))).body
        == b"late"
    )


def test_response_may_stall_beyond_the_probe_interval(make: MakeTransport, name: str) -> None:
    head = send_raw(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nla")
    assert (
        send_watched(make, Watch(name, True), combine_actions(head, pause, send_raw(b"te"))).body
        == b"late"
    )


def test_request_may_stall_beyond_the_probe_interval(make: MakeTransport, name: str) -> None:
    body, watch = b"x" * (1 << 25), Watch(name, True)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            accepted, _ = listener.accept()
            with accepted:
                threading.Event().wait(5 * liveness.PROBE_INTERVAL)
                left = len(body)
                while left > 0 and (chunk := accepted.recv(1 << 20)):
                    left -= len(chunk)
                accepted.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate")

        thread = threading.Thread(target=serve)
        thread.start()
        node = Node("http", "127.0.0.1", listener.getsockname()[1])
        request = Request("POST", "/x", body, RequestKind.ADMIN, SECONDS, watch=watch.for_transport)
        assert make().send(node, request).body == b"late"
        thread.join(SECONDS)


@pytest.mark.parametrize("name", ["urllib3"])
def test_response_during_the_watch_is_accepted(make: MakeTransport, name: str) -> None:
    sent = threading.Event()

    def record(server: SocketServer, connection: socket.socket, received: Received) -> None:
        sent.set()

    watch = Watch(name, False, lambda: sent.wait(SECONDS))
    assert (
        send_watched(make, watch, combine_actions(watch.seen, respond(b"late"), record)).body
        == b"late"
    )


def test_probe_delays() -> None:
    liveness.PROBE_INTERVAL = 1.0
    assert liveness.next_probe_delay(5.0, 10.0) == 1.0
    assert liveness.next_probe_delay(9.5, 10.0) == 0.5
    with pytest.raises(TimeoutError):
        liveness.next_probe_delay(10.0, 10.0)
    assert liveness.next_probe_delay(10.0, None) == 1.0
