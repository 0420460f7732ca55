"""Socket servers that run in threads. `SocketServer` follows a script and records its requests."""

import contextlib
import itertools
import socket
import ssl
import struct
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

SECONDS = 10.0


@dataclass(frozen=True)
class Received:
    """A received request and the zero-based index of its connection."""

    connection: int
    line: str
    headers: tuple[tuple[str, str], ...]
    body: bytes

    def header(self, name: str) -> str | None:
        return next((value for key, value in self.headers if key.lower() == name.lower()), None)


class ThreadedServer:
    """Listens on a free local port during a `with` block, and calls `_handle` for each connection.

    Connections beyond `limit` are never accepted. `released` is set when the block ends, if not before.
    """

    def __init__(self, limit: int | None = None) -> None:
        self._limit = limit
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._threads: dict[socket.socket, threading.Thread] = {}
        self.port: int = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.opened = 0
        self.released = threading.Event()

    def __enter__(self) -> Self:
        self._acceptor.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.released.set()
        _hang_up(self._listener)
        self._listener.close()
        self._acceptor.join(SECONDS)

        for accepted in self._threads:
            _hang_up(accepted)
        for thread in self._threads.values():
            thread.join(SECONDS)

    def _accept(self) -> None:
        for number in itertools.islice(itertools.count(), self._limit):
            try:
                accepted, _ = self._listener.accept()
            except OSError:
                return
            self.opened += 1
            thread = threading.Thread(target=self._handle, args=(number, accepted), daemon=True)
            self._threads[accepted] = thread
            thread.start()

    def _handle(self, number: int, accepted: socket.socket) -> None:
        raise NotImplementedError


def _hang_up(end: socket.socket) -> None:
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


# An action that the server performs after reading a request.
Act = Callable[["SocketServer", socket.socket, Received], object]


class SocketServer(ThreadedServer):
    """Serves each new connection with the next script: one action per request, then close."""

    def __init__(self, *scripts: Sequence[Act], tls: ssl.SSLContext | None = None) -> None:
        super().__init__(len(scripts))
        self._scripts = scripts
        self._tls = tls
        self._closed = [threading.Event() for _ in scripts]
        self.received: list[Received] = []
        self.faults: list[BaseException] = []

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        assert not any(thread.is_alive() for thread in (self._acceptor, *self._threads.values()))

    @property
    def bodies(self) -> list[bytes]:
        return [received.body for received in self.received]

    def wait_closed(self, connection: int) -> None:
        """Wait until the server has closed the connection with the given index."""
        assert self._closed[connection].wait(SECONDS)

    def _handle(self, number: int, accepted: socket.socket) -> None:
        self._serve(number, accepted, self._scripts[number])

    def _serve(self, number: int, accepted: socket.socket, script: Sequence[Act]) -> None:
        connection = accepted
        try:
            if self._tls is not None:
                connection = self._tls.wrap_socket(accepted, server_side=True)
            for act in script:
                received = read_request(number, connection)
                if received is None:
                    break
                self.received.append(received)
                act(self, connection, received)
        except OSError as fault:
            self.faults.append(fault)
        finally:
            with contextlib.suppress(OSError):
                connection.close()
            self._closed[number].set()


def read_request(number: int, connection: socket.socket) -> Received | None:
    """Return the next request, or None if the client disconnects first."""
    data = b""
    while b"\r\n\r\n" not in data:
        more = connection.recv(65536)
        if not more:
            return None
        data += more
    head, _, body = data.partition(b"\r\n\r\n")
    line, *fields = head.decode("latin-1").split("\r\n")
    pairs = (field.partition(":") for field in fields)
    headers = tuple((name.strip(), value.strip()) for name, _, value in pairs)
    length = next((int(value) for name, value in headers if name.lower() == "content-length"), 0)
    while len(body) < length:
        more = connection.recv(1 << 20)
        if not more:
            return None
        body += more
    return Received(number, line, headers, body)


def http_response(body: bytes, status: str, *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *headers]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


def send_raw(data: bytes) -> Act:
    """Return an action that sends `data` verbatim."""
    return lambda server, connection, received: connection.sendall(data)


# Without this header, the driver asks for SQLite's version before its first write.
VERSION = "X-Rqlite-Version: v10.2.7"


def respond(body: bytes = b"{}", status: str = "200 OK", *headers: str) -> Act:
    """Return an action that sends a complete HTTP response."""
    return send_raw(http_response(body, status, *headers))


def echo(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Respond with the request body."""
    respond(received.body)(server, connection, received)


def nothing(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Send no response. If this is the last action, the connection then closes."""


def reset(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Make the connection close with a TCP reset. Use this as the last action."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def no_response(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Stay silent until the server shuts down."""
    server.released.wait(SECONDS)


def no_tls(server: SocketServer, connection: socket.socket, received: Received) -> None:
    """Send an invalid TLS record over a TLS connection."""
    assert isinstance(connection, ssl.SSLSocket)
    with socket.socket(fileno=connection.detach()) as bare:
        bare.sendall(b"this is not a record of TLS, and long enough to be taken for one")


def combine_actions(*acts: Act) -> Act:
    """Combine several actions for a single request."""

    def act(server: SocketServer, connection: socket.socket, received: Received) -> None:
        for action in acts:
            action(server, connection, received)

    return act
