"""Asyncio transports: concurrency, and cancellation or closing during a request."""

import asyncio
import socket
import threading
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._transport.event_loop import AsyncioTransport
from pyrqlite._transport.sans_io import (
    NodeSilent,
    NotSent,
    Request,
    RequestKind,
    Response,
    ResponseLost,
)
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.aio import _transports
from pyrqlite.aio._transports import AsyncEmbeddedTransport
from pyrqlite.node import Node
from pyrqlite.options import Options
from tests.support.certificates import Files
from tests.support.socket_server import (
    SocketServer,
    combine_actions,
    no_response,
    respond,
    send_raw,
)
from tests.unit.transport.helpers import node, server_context

SECONDS = 10.0


def post(body: bytes = b"[]", **options: Any) -> Request:
    return Request("POST", "/db/x", body, RequestKind.WRITE, timeout=SECONDS, **options)


def run(main: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(main, 3 * SECONDS))


async def turns(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@contextmanager
def hasty_node() -> Iterator[tuple[Node, list[socket.socket]]]:
    """A node that responds after the request headers and never reads the body."""
    accepted: list[socket.socket] = []

    def serve() -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            accepted.append(client)
            client.recv(65536)
            client.sendall(b"HTTP/1.1 413 Large\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield Node("http", "127.0.0.1", listener.getsockname()[1]), accepted
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join(SECONDS)
            for client in accepted:
                client.close()


def test_connection_is_not_reused_after_a_partial_request() -> None:
    """Closing the transport does not wait for that connection either."""

    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        with hasty_node() as (hasty, accepted):
            for _ in range(2):
                response = await transport.send(hasty, post(b"x" * (1 << 25)))
                assert response.status == 413
            await asyncio.wait_for(transport.close(), SECONDS)
            assert len(accepted) == 2

    run(main())


def test_closed_while_it_connects() -> None:
    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        sending = asyncio.ensure_future(transport.send(node(server), post()))
        await asyncio.sleep(0)
        await transport.close()
        with pytest.raises(NotSent, match="closed"):
            await sending

    with SocketServer([respond()]) as server:
        run(main())
        assert server.received == []


@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_cancelled_while_it_connects(library: str) -> None:
    """Cancel at each loop iteration, because the loop may never report the connection as lost."""

    async def main() -> None:
        for count in range(12):
            transport = AsyncioTransport(TransportOptions({}, SECONDS))
            sending = asyncio.ensure_future(transport.send(node(server), post()))
            await turns(count)
            sending.cancel()
            await asyncio.wait([sending])
            assert sending.cancelled()
            await asyncio.wait_for(transport.close(), SECONDS)

    with SocketServer(*[[no_response]] * 12) as server:
        pytest.importorskip(library).run(main())  # there is no uvloop for Windows


def test_connection_that_ends_before_it_is_used() -> None:
    """The node has already closed the connection, so no further callback will report it."""

    async def main(listener: socket.socket) -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        connection = await transport._connect(
            Node("http", "127.0.0.1", listener.getsockname()[1]), post()
        )
        listener.accept()[0].close()
        await connection.gone
        with pytest.raises(NotSent):
            await connection.write(post(), TransportOptions({}))
        await transport.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        run(main(listener))


def test_kernel_connection_timeout() -> None:
    """A TCP timeout from the kernel is a lost response, and does not call the watch callback."""

    async def watch() -> bool:
        raise AssertionError("nothing is to be waited for any longer")

    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        sending = asyncio.ensure_future(transport.send(node(server), post(watch=watch)))
        while not server.received:
            await asyncio.sleep(0.001)
        (connection,) = transport._connections
        assert connection._transport is not None
        connection._transport.abort()
        connection.connection_lost(TimeoutError(110, "Connection timed out"))
        with pytest.raises(ResponseLost):
            await sending
        await transport.close()

    with SocketServer([no_response]) as server:
        run(main())


def test_cancelled_close_still_closes_connections() -> None:
    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        await transport.send(node(server), post())
        loading = asyncio.ensure_future(transport.send(node(server), post(upload=Endless())))
        while server.opened < 2:
            await asyncio.sleep(0.001)
        closing = asyncio.ensure_future(transport.close())
        await asyncio.sleep(0)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        with pytest.raises(NotSent):
            await loading

    with SocketServer([respond()] * 2, [no_response]) as server:
        run(main())


class Endless:
    """An upload that never finishes."""

    size = left = 1 << 50

    def begin(self) -> None:
        """There is nothing to rewind."""

    def read(self, maximum: int = 1 << 16) -> bytes:
        return bytes(maximum)


class Nowhere:
    """A download that discards its data and signals when it begins."""

    def __init__(self) -> None:
        self.begun = threading.Event()

    def begin(self, length: int | None) -> None:
        self.begun.set()

    def write(self, chunk: bytes) -> None:
        """Discard the data."""


def test_cancelled_upload_was_not_sent() -> None:
    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS))
        upload = Endless()
        sending = asyncio.ensure_future(transport.send(node(server), post(upload=upload)))
        while server.opened < 1:
            await asyncio.sleep(0.001)
        sending.cancel()
        with pytest.raises(asyncio.CancelledError) as caught:
            await sending
        assert isinstance(caught.value.__cause__, NotSent)
        await transport.close()

    with SocketServer([no_response]) as server:
        run(main())
        assert server.received == []


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_cancelled_download(files: Files, tls: bool) -> None:
    """The node stalls in mid-response, and cancellation does not wait for the rest."""

    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, SECONDS, ca_cert=files.ca))
        download = Nowhere()
        request = Request("GET", "/db/backup", None, RequestKind.ADMIN, None, download=download)
        to = Node("https" if tls else "http", "127.0.0.1", server.port)
        sending = asyncio.ensure_future(transport.send(to, request))
        assert await asyncio.to_thread(download.begun.wait, SECONDS)
        sending.cancel()
        with pytest.raises(asyncio.CancelledError) as caught:
            await sending
        assert isinstance(caught.value.__cause__, ResponseLost)
        await transport.close()

    half = send_raw(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab")
    with SocketServer(
        [combine_actions(half, no_response)],
        tls=server_context(files.cert, files.key) if tls else None,
    ) as server:
        run(main())


def test_upload_that_is_cancelled_while_it_connects() -> None:
    async def main() -> None:
        for count in range(5):
            transport = AsyncioTransport(TransportOptions({}, SECONDS))
            sending = asyncio.ensure_future(transport.send(node(server), post(upload=Endless())))
            await turns(count)
            sending.cancel()
            with pytest.raises(asyncio.CancelledError):
                await sending
            await transport.close()

    with SocketServer(*[[no_response]] * 5) as server:
        run(main())
        assert server.received == []


class Slow:
    """A transport whose calls block until `end` is set."""

    def __init__(self) -> None:
        self.end = threading.Event()
        self.ended = 0

    def send(self, node: Node, request: Request) -> Response:
        self.end.wait(SECONDS)
        self.ended += 1
        return Response(200, {}, b"", node)

    def close(self) -> None:
        """This transport holds no resources."""


def test_database_is_released_after_its_last_call() -> None:
    """This holds even if the release itself is cancelled."""

    async def main() -> None:
        slow, let_go = Slow(), threading.Event()
        transport = AsyncEmbeddedTransport(slow)
        sending = asyncio.ensure_future(transport.send(Node("http", "h", 1), post()))
        await turns()
        sending.cancel()
        releasing = asyncio.ensure_future(
            _transports.release(
                asyncio.get_running_loop(), Cluster(Options()), transport, let_go.set
            )
        )
        await turns()
        releasing.cancel()
        await asyncio.wait([sending, releasing])
        assert releasing.cancelled()
        assert not let_go.is_set()
        slow.end.set()
        assert await asyncio.to_thread(let_go.wait, SECONDS)
        assert slow.ended == 1

    run(main())


def test_close_waits_for_running_calls() -> None:
    """This holds even if the last call was cancelled before it started."""

    async def main() -> None:
        slow = Slow()
        transport = AsyncEmbeddedTransport(slow)
        sendings = [
            asyncio.ensure_future(transport.send(Node("http", "h", 1), post())) for _ in "ab"
        ]
        await turns()
        for sending in sendings:
            sending.cancel()
        await asyncio.wait(sendings)
        closing = asyncio.ensure_future(transport.close())
        await turns()
        assert not closing.done()
        slow.end.set()
        await closing
        assert slow.ended == 1

    run(main())


def test_late_tcp_handshake_is_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        handshake = loop.create_future()
        monkeypatch.setattr(loop, "create_connection", lambda *_, **__: handshake)

        transport = AsyncioTransport(TransportOptions({}))
        with pytest.raises(NodeSilent):
            await transport.send(Node("http", "127.0.0.1", 4001), post(tcp_limit=0.001))
        await turns()
        assert handshake.cancelled()

    run(main())


def test_tls_handshake_without_a_connect_timeout_outlasts_the_tcp_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def reset_after_the_limit(protocol: Any, *_: Any, **__: Any) -> None:
        protocol()
        await turns(20)
        raise ConnectionResetError("reset during the handshake")

    async def main() -> None:
        monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", reset_after_the_limit)
        transport = AsyncioTransport(TransportOptions({}, insecure=True))
        with pytest.raises(NotSent, match="reset during the handshake"):
            await transport.send(Node("https", "127.0.0.1", 4001), post(tcp_limit=1e-9))

    run(main())
