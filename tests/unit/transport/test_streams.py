"""Streaming uploads and downloads."""

import contextlib
import os
import socket
import ssl
import tracemalloc
from collections.abc import Callable

import pytest

from pyrqlite._transport import liveness
from pyrqlite._transport.file_transfer import Transfer
from pyrqlite._transport.sans_io import (
    LocalFailure,
    NodeUnresponsive,
    NotSent,
    Request,
    RequestKind,
    Response,
    ResponseLost,
    Transport,
)
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.node import Node
from tests.support.certificates import Files
from tests.support.socket_server import (
    Act,
    Received,
    SocketServer,
    no_response,
    reset,
    respond,
    send_raw,
)
from tests.unit.transport.helpers import MakeTransport, Sink, node, server_context

SIZE = 3_000_000


class Source:
    """An upload that raises `fail` at the second chunk."""

    def __init__(self, data: bytes, fail: BaseException | None = None) -> None:
        self.size = self.left = len(data)
        self._data = data
        self._fail = fail

    def begin(self) -> None:
        self.left = self.size

    def read(self, maximum: int = 1 << 16) -> bytes:
        start = self.size - self.left
        if start and self._fail is not None:
            raise self._fail
        chunk = self._data[start : start + maximum]
        self.left -= len(chunk)
        return chunk


def load(transport: Transport, server: SocketServer, source: Source) -> Response:
    return transport.send(
        node(server), Request("POST", "/db/load", None, RequestKind.WRITE, 5.0, upload=source)
    )


def fetch(transport: Transport, server: SocketServer, sink: Sink) -> Response:
    return transport.send(
        node(server), Request("GET", "/db/backup", None, RequestKind.ADMIN, 5.0, download=sink)
    )


class Local(LocalFailure):
    """A local failure with an OSError as its cause, like a real file error."""

    def __init__(self) -> None:
        super().__init__("local")
        self.__cause__ = OSError("the disk is full")


class Stop(BaseException):
    """Stands in for KeyboardInterrupt, which would stop the event loop."""


class TestUploads:
    def test_has_a_length_and_arrives_whole(self, make: MakeTransport) -> None:
        data = os.urandom(SIZE)
        with SocketServer(*[[respond()] * 3] * 3) as server:
            transport = make()
            for _ in range(2):
                assert load(transport, server, Source(data)).body == b"{}"
            transport.send(node(server), Request("POST", "/x", b"[]", RequestKind.WRITE, 5.0))
        assert server.bodies == [data, data, b"[]"]
        for received in server.received[:2]:
            assert received.header("Content-Length") == str(SIZE)
            assert received.header("Transfer-Encoding") is None

    @pytest.mark.parametrize("error", [Local(), Stop()])
    def test_local_upload_error(self, make: MakeTransport, error: BaseException) -> None:
        with SocketServer([respond()], [respond()]) as server:
            transport = make()
            with pytest.raises(type(error)) as caught:
                load(transport, server, Source(os.urandom(SIZE), error))
            assert caught.value is error
            if isinstance(error, Local):
                assert isinstance(error.__cause__, OSError)
            server.wait_closed(0)
            assert load(transport, server, Source(b"again")).status == 200
        assert server.bodies == [b"again"]

    def test_partial_upload_counts_as_not_sent(self, make: MakeTransport) -> None:
        """If the node disconnects during the upload, the request cannot have been applied."""
        with HalfReader(lambda connection: None) as server, pytest.raises(NotSent):
            load(make(), server, Source(os.urandom(5 * SIZE)))

    def test_reset_after_upload_is_a_lost_response(self, make: MakeTransport) -> None:
        with SocketServer([reset]) as server, pytest.raises(ResponseLost):
            load(make(), server, Source(os.urandom(1000)))

    @pytest.mark.parametrize("status", ["401 Unauthorized", "503 Service Unavailable"])
    def test_early_response(self, make: MakeTransport, status: str) -> None:
        """A node that rejects an upload stops reading, and closes the connection later."""

        def refuse(connection: socket.socket) -> None:
            connection.sendall(
                f"HTTP/1.1 {status}\r\nContent-Length: 3\r\nConnection: close\r\n\r\nno\n".encode()
            )
            connection.shutdown(socket.SHUT_WR)

        with HalfReader(refuse) as server:
            try:
                response = load(make(), server, Source(os.urandom(5 * SIZE)))
            except NotSent:
                return  # the response is lost, but it is true that nothing was applied
        assert (response.status, response.body) == (int(status[:3]), b"no\n")


class HalfReader(SocketServer):
    """Reads the headers and part of the body, runs a callback, and resets the connection."""

    def __init__(self, act: Callable[[socket.socket], None]) -> None:
        super().__init__([])
        self._act = act

    def _serve(self, number: int, accepted: socket.socket, script: object) -> None:
        accepted.recv(10_000)
        with contextlib.suppress(OSError):
            self._act(accepted)
        reset(self, accepted, Received(number, "", (), b""))
        accepted.close()


class TestDownloads:
    @pytest.mark.parametrize("length", [0, 5, SIZE])
    def test_with_a_length(self, make: MakeTransport, length: int) -> None:
        data = os.urandom(length)
        sink = Sink()
        with SocketServer([respond(data), respond(b"next")], [respond(b"next")]) as server:
            transport = make()
            response = fetch(transport, server, sink)
            assert transport.send(
                node(server), Request("GET", "/x", None, RequestKind.ADMIN, 5.0)
            ).body == (b"next")
        assert (response.status, response.body) == (200, b"")
        assert (bytes(sink.taken), sink.lengths[-1:]) == (data, [length])

    @pytest.mark.parametrize(
        ("head", "body"),
        [
            ("Transfer-Encoding: chunked", b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"),
            ("Connection: close", b"abcde"),
        ],
    )
    def test_without_a_length(self, make: MakeTransport, head: str, body: bytes) -> None:
        sink = Sink()
        with SocketServer(
            [send_raw(f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n".encode() + body)]
        ) as server:
            fetch(make(), server, sink)
        assert (bytes(sink.taken), sink.lengths) == (b"abcde", [None])

    @pytest.mark.parametrize(
        ("head", "body"),
        [
            ("Transfer-Encoding: chunked", b"3\r\nabc\r\n"),
            ("Transfer-Encoding: chunked", b"3\r\nab"),
            ("Content-Length: 6", b"abcde"),
            ("Content-Length: 6", b""),
        ],
    )
    @pytest.mark.parametrize("end", ["close", "reset"])
    def test_truncated_download(
        self, make: MakeTransport, head: str, body: bytes, end: str
    ) -> None:
        data = f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n".encode() + body
        acts: list[Act] = [send_raw(data)] if end == "close" else [send_and_reset(data)]
        with SocketServer(acts) as server, pytest.raises(ResponseLost):
            fetch(make(), server, Sink())

    @pytest.mark.parametrize("status", [204, 301, 400, 401, 500, 503])
    def test_non_200_body_is_not_downloaded(self, make: MakeTransport, status: int) -> None:
        body = b"" if status == 204 else b"text"
        sink = Sink()
        with SocketServer([respond(body, f"{status} Words")]) as server:
            response = fetch(make(), server, sink)
        assert (response.status, response.body) == (status, body)
        assert (bytes(sink.taken), sink.lengths) == (b"", [])

    @pytest.mark.parametrize("error", [Local(), Stop()])
    def test_local_download_error(self, make: MakeTransport, error: BaseException) -> None:
        with SocketServer([respond(os.urandom(SIZE))], [respond(b"again")]) as server:
            transport = make()
            with pytest.raises(type(error)) as caught:
                fetch(transport, server, Sink(error))
            assert caught.value is error
            sink = Sink()
            fetch(transport, server, sink)
        assert bytes(sink.taken) == b"again"


def send_and_reset(data: bytes) -> Act:
    def act(server: SocketServer, connection: socket.socket, received: Received) -> None:
        connection.sendall(data)
        reset(server, connection, received)

    return act


def test_over_tls(make: MakeTransport, files: Files) -> None:
    data, sink = os.urandom(SIZE), Sink()

    def act(server: SocketServer, connection: socket.socket, received: Received) -> None:
        respond(data if received.line.startswith("GET") else b"")(server, connection, received)

    with SocketServer([act, act], [act], tls=server_context(files.cert, files.key)) as server:
        transport = make(ca_cert=files.ca)
        to = node(server, "https")
        transport.send(
            to, Request("POST", "/db/load", None, RequestKind.WRITE, 5.0, upload=Source(data))
        )
        transport.send(to, Request("GET", "/x", None, RequestKind.ADMIN, 5.0, download=sink))
        transport.close()
    assert server.bodies[0] == data
    assert bytes(sink.taken) == data


@pytest.mark.parametrize("name", ["urllib3", "loop"])
def test_own_tls_context_and_no_proxy(
    make: MakeTransport, files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "example.org")
    sink = Sink()
    request = Request("GET", "/x", None, RequestKind.ADMIN, 5.0, download=sink)
    with SocketServer([respond(b"data")], [], tls=server_context(files.cert, files.key)) as server:
        make(ssl_context=ssl.create_default_context(cafile=files.ca)).send(
            node(server, "https"), request
        )
        with pytest.raises(NotSent, match="certificate"):
            make().send(node(server, "https"), request)
    assert sink.taken == b"data"


class Counter(Sink):
    """A download that counts bytes and discards them."""

    count = 0

    def write(self, chunk: bytes) -> None:
        self.count += len(chunk)


class Zeros(Source):
    """A large upload of null bytes, generated on demand."""

    def __init__(self, size: int) -> None:
        super().__init__(b"")
        self.size = self.left = size

    def read(self, maximum: int = 1 << 16) -> bytes:
        count = min(maximum, self.left)
        self.left -= count
        return bytes(count)


@pytest.mark.own_process
@pytest.mark.slow
def test_memory_is_bounded(make: MakeTransport) -> None:
    size = 40_000_000
    chunk = bytes(1 << 16)

    def serve(server: SocketServer, connection: socket.socket, received: Received) -> None:
        connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n".encode())
        for start in range(0, size, len(chunk)):
            connection.sendall(chunk[: size - start])

    def take(connection: socket.socket) -> None:
        left = size - 10_000
        while left > 0:
            left -= len(connection.recv(1 << 16))
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        connection.recv(10_000)

    transport, counter = make(), Counter()
    tracemalloc.start()
    try:
        with SocketServer([serve]) as server:
            fetch(transport, server, counter)
        with HalfReader(take) as server:
            load(transport, server, Zeros(size))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert counter.count == size
    assert peak < 4_000_000


def download(server: SocketServer, watch: Callable[[], bool]) -> Response:
    request = Request("GET", "/db/backup", timeout=60, download=Sink(), watch=watch)
    return Transfer(TransportOptions({})).send(Node("http", "127.0.0.1", server.port), request)


def test_trailers_are_added_to_the_headers() -> None:
    head = b"HTTP/1.1 200 OK: fine\r\nTransfer-Encoding: chunked\r\n\r\n"
    with SocketServer([send_raw(head + b"5\r\na: b\n\r\n0\r\nError: full\r\n\r\n")]) as server:
        response = download(server, watch=lambda: True)
    assert response.headers == {"transfer-encoding": "chunked", "error": "full"}


def test_watchdog_ends_a_download_from_a_frozen_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(liveness, "PROBE_INTERVAL", 0.001)
    with SocketServer([no_response]) as server, pytest.raises(NodeUnresponsive):
        download(server, watch=lambda: False)
