"""The type of the `make` fixture, a test server's address and TLS context, and a sink for downloads."""

import ssl
from collections.abc import Callable

from pyrqlite._transport.sans_io import Transport
from pyrqlite.node import Node
from tests.support.socket_server import SocketServer

MakeTransport = Callable[..., Transport]


def node(server: SocketServer, scheme: str = "http") -> Node:
    return Node(scheme, "127.0.0.1", server.port)


def server_context(*chain: str, client_ca: str | None = None) -> ssl.SSLContext:
    """Return a server's TLS context. With `client_ca`, it requires client certificates."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=client_ca)
    context.load_cert_chain(*chain)
    if client_ca:
        context.verify_mode = ssl.CERT_REQUIRED
    return context


class Sink:
    """A download that raises `fail` at the first chunk."""

    def __init__(self, fail: BaseException | None = None) -> None:
        self.taken = bytearray()
        self.lengths: list[int | None] = []
        self._fail = fail

    def begin(self, length: int | None) -> None:
        self.lengths.append(length)
        self.taken.clear()

    def write(self, chunk: bytes) -> None:
        if self._fail is not None:
            raise self._fail
        self.taken += chunk
