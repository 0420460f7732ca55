"""Stream the bodies of backups and loads, which may not fit into memory, with the library `requests`.

The driver opens the connection and hands it to `requests`. So TLS is the same as for all other requests, and the
driver can end a transfer if the task is cancelled or the node is gone. `requests` is slow to import, so this
module is imported with the first transfer.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
from functools import partial
from typing import Any

import requests
from requests.adapters import HTTPAdapter
from urllib3 import HTTPConnectionPool
from urllib3.connection import HTTPConnection
from urllib3.util.wait import wait_for_read

from pyrqlite._transport import RESET_ON_CLOSE, TransportOptions
from pyrqlite._transport.requests_session import RequestsTransport
from pyrqlite._transport.sans_io import NotSent, Request, Response, Watch
from pyrqlite._transport.sockets import open_connection, wait_watched
from pyrqlite.node import Node


class Transfer:
    """Sends one request with an upload or a download. Another thread can interrupt it."""

    def __init__(self, options: TransportOptions) -> None:
        self._options = options
        self._sock: socket.socket | None = None
        self._interrupted = False

    def send(self, node: Node, request: Request) -> Response:
        """Return the response, whatever its status; raises NotSent or ResponseLost."""
        with contextlib.closing(open_connection(self._options, node, request)) as connection:
            # The kernel must not go on sending a load that the driver has given up.
            with contextlib.suppress(OSError):
                connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            self._sock = connection.sock
            if self._interrupted:  # meanwhile
                raise NotSent("the connection was closed")
            if request.watch is not None:
                connection.response_class = partial(_WatchedResponse, request.watch)  # type: ignore[assignment]
            # requests uses the time-out of connecting for each piece that it sends.
            options = TransportOptions(self._options.headers, connect_timeout=request.timeout)
            with _session_on(connection) as session:
                return RequestsTransport(options, session).send(node, request._replace(until=None))

    def interrupt(self) -> bool:
        """Have the request fail at once. Return False if it has no connection yet: then nothing will be sent."""
        self._interrupted = True
        if self._sock is None:
            return False
        with contextlib.suppress(OSError):
            # After SSLSocket.shutdown() the other thread would go on without TLS.
            socket.socket.shutdown(self._sock, socket.SHUT_RDWR)
        return True


def _session_on(connection: HTTPConnection) -> requests.Session:
    """Return a session that uses this connection, and no proxy or password of the environment."""
    pool: Any = HTTPConnectionPool(connection.host, connection.port)
    pool.ConnectionCls = lambda **_: connection
    adapter, session = HTTPAdapter(), requests.Session()
    adapter.poolmanager.pool_classes_by_scheme = dict.fromkeys(
        ("http", "https"), lambda *_, **__: pool
    )
    session.mount("http://", adapter)
    session.mount("https://", adapter)
    session.trust_env = False
    session.headers.clear()
    return session


class _WatchedResponse(http.client.HTTPResponse):
    """Calls `watch` from time to time until its first byte arrives."""

    def __init__(self, watch: Watch, sock: socket.socket, *args: Any, **kwargs: Any) -> None:
        super().__init__(sock, *args, **kwargs)
        self._watch = watch
        self._sock = sock

    def begin(self) -> None:
        timeout = self._sock.gettimeout()
        self._sock.settimeout(0)
        wait_watched(self._is_readable, 0.0, timeout, self._watch)
        self._sock.settimeout(timeout)
        super().begin()

    def _is_readable(self, seconds: float) -> bool:
        while wait_for_read(self._sock, seconds):
            # What has arrived may be a message of TLS itself.
            with contextlib.suppress(ssl.SSLWantReadError):
                self.fp.peek(1)
                return True
        return False
