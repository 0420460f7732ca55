"""Send one HTTP request to one node. Choosing nodes and retrying is the job of `_cluster`.

A transport reports a failure as NotSent only if the complete request provably never left, and otherwise as
ResponseLost. Retries rely on that: a wrong NotSent would apply a write twice.

    sans_io           requests, responses, errors, and the steps that flows yield
    blocking          the default transport, for threads
    event_loop        the transport for asyncio
    embedded          the transport to the embedded server
    requests_session  the transport through a `requests.Session`
    file_transfer     streams backups and loads
    http1             parses responses
    sockets           opens blocking sockets, and waits on them
    dns               looks up host names without blocking the caller

This file has what they share: the `Transport` protocol, TLS and header options, keepalive, and error texts.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Protocol

from pyrqlite._transport.sans_io import HandshakeAborted, NotSent, Request, Response
from pyrqlite.errors import InterfaceError
from pyrqlite.node import Node

if TYPE_CHECKING:
    import ssl


# SO_LINGER: the socket is closed by a reset, and the kernel sends nothing more.
RESET_ON_CLOSE = struct.pack("ii", 1, 0)
# While a node does not answer, the request's watch is called at this interval, in seconds.
PROBE_INTERVAL = 1.0
# A socket that was idle for longer is not used again: something on the way may have forgotten it.
MAX_IDLE_SECONDS = 15.0
# The kernel ends a connection after 7 seconds without an acknowledgement. A busy node's kernel still sends those.
_KEEPALIVE = {
    "TCP_KEEPIDLE": 3,
    "TCP_KEEPALIVE": 3,  # the same on macOS
    "TCP_KEEPINTVL": 1,
    "TCP_KEEPCNT": 4,
    "TCP_USER_TIMEOUT": 7000,
}


class Transport(Protocol):
    """Sends one request to one node and reads the complete response. Used by many threads at once."""

    def send(self, node: Node, request: Request) -> Response:
        """Return the response, whatever its status; raises NotSent or ResponseLost. Redirects are not followed."""

    def close(self) -> None:
        """Close all sockets."""


@dataclass(frozen=True)
class TransportOptions:
    """The headers of every request, and how to connect.

    `connect_timeout` is in seconds. Certificates are paths of PEM files; `ca_cert` None means the system's.
    """

    headers: Mapping[str, str] = field(repr=False)  # they hold the credentials
    connect_timeout: float | None = None
    ca_cert: str | None = None
    client_cert: str | None = None
    client_key: str | None = None
    insecure: bool = False
    ssl_context: ssl.SSLContext | None = None
    _lines: tuple[bytes, ...] = field(init=False, repr=False)

    def __post_init__(self) -> None:
        for name, value in self.headers.items():
            if "\r" in value or "\n" in value:
                raise InterfaceError(f"the header {name} has a line break in its value: remove it")
        vars(self).update(_lines=_header_lines(self.headers))

    def set_authorization(self, value: str) -> None:
        """Have all further requests carry this header, those of other threads too."""
        headers = {**self.headers, "Authorization": value}
        vars(self).update(headers=headers, _lines=_header_lines(headers))

    def message(self, request: Request, host: str) -> bytes:
        """Return the bytes of a request to the node of this `host_line`.

        They contain the credentials. Error reporters print local variables, so store them only as a memoryview.
        """
        body = request.body or b""
        head = f"{request.method} {request.target}{host}{len(body)}"
        return head.encode() + self._lines[request.is_anonymous] + body

    def connect_seconds(self, request: Request) -> float | None:
        """Return how long to wait for a connection for this request."""
        if request.until is None:
            return self.connect_timeout
        left = max(0.001, request.until - time.monotonic())
        return left if self.connect_timeout is None else min(left, self.connect_timeout)

    def make_ssl_context(self) -> ssl.SSLContext:
        """Return the user's context, or one for the other options. That is made again if a file has changed."""
        import ssl

        if self.ssl_context is not None:
            return self.ssl_context
        trusted = [self.ca_cert] if self.ca_cert else ssl.get_default_verify_paths()[:2]
        own = [self.client_cert, self.client_key] if self.client_cert else []
        try:
            files = [os.stat(path) for path in (*trusted, *own) if path]
            versions = tuple(
                (file.st_ino, file.st_size, file.st_ctime_ns, file.st_mtime_ns) for file in files
            )
            return _ssl_context(
                self.ca_cert, self.client_cert, self.client_key, self.insecure, versions
            )
        except OSError as error:
            raise InterfaceError(
                f"the TLS certificates cannot be read ({error}): check ca_cert, client_cert and client_key"
            ) from error


def host_line(node: Node) -> str:
    """Return what each request to a node has between its target and the length of its body."""
    return f" HTTP/1.1\r\nHost: {node.netloc}\r\nContent-Length: "


def _header_lines(headers: Mapping[str, str]) -> tuple[bytes, ...]:
    """Return the headers as HTTP writes them after another one: with the credentials, and without them."""
    lines = {name: f"{name}: {value}\r\n" for name, value in headers.items()}
    both = (lines, {**lines, "Authorization": ""})
    return tuple(f"\r\n{''.join(each.values())}\r\n".encode("latin-1") for each in both)


@lru_cache(16)  # to read the system's certificates takes as long as a hundred requests
def _ssl_context(
    ca_cert: str | None, cert: str | None, key: str | None, insecure: bool, _file_versions: object
) -> ssl.SSLContext:
    import ssl

    context = ssl.create_default_context(cafile=ca_cert)
    if cert:
        context.load_cert_chain(cert, key)
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def reason(error: BaseException, awaited: str = "answer", seconds: float | None = None) -> str:
    """Return why a request failed, in the operating system's words. `awaited` is what did not come in time."""
    import ssl

    error = innermost(error)
    if isinstance(error, TimeoutError) and seconds is not None and not error.errno:
        return f"no {awaited} within {round(seconds, 3):g} s"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS certificate not accepted ({error.verify_message}): check the host name and `ca_cert`"
    if isinstance(error, ssl.SSLError) and "WRONG_VERSION_NUMBER" in str(error):
        return "this port does not use TLS, try http://"
    if isinstance(error, OSError) and error.errno and "Connect call failed" in str(error):
        return os.strerror(error.errno)  # asyncio leaves the reason out
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def connect_error(error: BaseException, seconds: float | None = None) -> NotSent:
    """Return the error for a connection that could not be opened, within so many seconds."""
    import ssl

    is_cut = isinstance(innermost(error), (ConnectionResetError, ssl.SSLEOFError))
    return (HandshakeAborted if is_cut else NotSent)(reason(error, "connection", seconds))


def innermost(error: BaseException) -> BaseException:
    """Return the error that urllib3 and requests have wrapped in their own."""
    wrapped = (getattr(error, "reason", None), *error.args[-1:], error.__cause__)
    inner = next((each for each in wrapped if isinstance(each, BaseException)), None)
    return error if inner is None else innermost(inner)


def keep_alive(sock: socket.socket) -> None:
    """Have the kernel notice if the packets of this socket are dropped, as far as the system can."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def is_timeout(error: BaseException) -> bool:
    """Return whether this is a time-out of Python's, not of the kernel's (which has an errno)."""
    return isinstance(error, TimeoutError) and error.errno is None


def next_probe_delay(waited: float, timeout: float | None) -> float:
    """Return in how many seconds to call the watch, after `waited` seconds without a response.

    Raises TimeoutError after `timeout` seconds.
    """
    if timeout is None:
        return PROBE_INTERVAL
    if waited >= timeout:
        raise TimeoutError
    left = timeout - waited
    return left if left < PROBE_INTERVAL else PROBE_INTERVAL
