"""A transport's timeouts and TLS settings, and the headers of its requests."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from pyrqlite._transport.sans_io import Request
from pyrqlite.errors import InterfaceError
from pyrqlite.node import Node

if TYPE_CHECKING:
    import ssl


class _HeaderLines(NamedTuple):
    """The serialized headers that follow Content-Length, with and without Authorization."""

    authorized: bytes
    anonymous: bytes


@dataclass(frozen=True)
class TransportOptions:
    """Connection settings, and the headers sent with every request.

    `connect_timeout` is in seconds. Certificates are paths to PEM files. If `ca_cert` is None, the
    system trust store is used. With a `server_secret`, each new socket must prove that it leads to
    the embedded server that knows the secret.
    """

    headers: Mapping[str, str] = field(repr=False)  # they hold the credentials
    connect_timeout: float | None = None
    ca_cert: str | None = None
    client_cert: str | None = None
    client_key: str | None = None
    insecure: bool = False
    ssl_context: ssl.SSLContext | None = None
    server_secret: str | None = field(default=None, repr=False)
    _lines: _HeaderLines = field(init=False, repr=False)

    def __post_init__(self) -> None:
        for name, value in self.headers.items():
            if "\r" in value or "\n" in value:
                raise InterfaceError(f"the header {name} has a line break in its value: remove it")

        object.__setattr__(self, "_lines", _header_lines(self.headers))

    def set_authorization(self, value: str) -> None:
        """Set the Authorization header for subsequent requests from all threads."""
        headers = {**self.headers, "Authorization": value}
        # The dataclass is frozen, and other threads must see both fields change together.
        vars(self).update(headers=headers, _lines=_header_lines(headers))

    def message(self, request: Request, host: str) -> bytes:
        """Serialize a request. `host` is the result of `host_line`.

        The bytes contain credentials. Error reporters print local variables, so wrap the result in
        a memoryview before storing it.
        """
        body = request.body or b""
        head = f"{request.method} {request.target}{host}{len(body)}"
        if request.is_anonymous:
            return head.encode() + self._lines.anonymous + body
        return head.encode() + self._lines.authorized + body

    def connect_seconds(self, request: Request) -> float | None:
        """Return the connect timeout, limited by the request's deadline."""
        if request.until is None:
            return self.connect_timeout
        left = max(0.001, request.until - time.monotonic())
        return left if self.connect_timeout is None else min(left, self.connect_timeout)

    def tcp_seconds(self, request: Request, address_count: int) -> float | None:
        """Return the request's limit for the TCP handshake, if it is below the connect timeout.

        A name with several addresses has no limit, because nothing vouches for its next address.
        """
        if request.tcp_limit is None or address_count > 1:
            return None

        seconds = self.connect_seconds(request)
        return request.tcp_limit if seconds is None or request.tcp_limit < seconds else None

    def make_ssl_context(self) -> ssl.SSLContext:
        """Return `ssl_context` if set, or build a context from the TLS options.

        The built context is cached until a certificate file changes.
        """
        import ssl

        if self.ssl_context is not None:
            return self.ssl_context

        if self.ca_cert:
            paths: list[str | None] = [self.ca_cert]
        else:
            defaults = ssl.get_default_verify_paths()
            paths = [defaults.cafile, defaults.capath]
        if self.client_cert:
            paths += [self.client_cert, self.client_key]

        try:
            files = [os.stat(path) for path in paths if path]
            versions = tuple(
                (file.st_ino, file.st_size, file.st_ctime_ns, file.st_mtime_ns) for file in files
            )

            # gevent replaces SSLContext, after which older contexts raise RecursionError.
            cache_key = (versions, ssl.SSLContext)
            return _ssl_context(
                self.ca_cert, self.client_cert, self.client_key, self.insecure, cache_key
            )
        except OSError as error:
            raise InterfaceError(
                f"the TLS certificates cannot be read ({error}): check ca_cert, client_cert and client_key"
            ) from error


def host_line(node: Node) -> str:
    """Return the part of a request that follows the target, up to `Content-Length: `.

    It includes the HTTP version and the Host header, so it is constant for each node.
    """
    return f" HTTP/1.1\r\nHost: {node.netloc}\r\nContent-Length: "


def _header_lines(headers: Mapping[str, str]) -> _HeaderLines:
    """Serialize the headers that follow Content-Length in a request."""
    # Without this header, a proxy may compress the response. `requests` sends its own.
    headers = {**headers, "Accept-Encoding": "identity"}
    lines = {name: f"{name}: {value}\r\n" for name, value in headers.items()}
    authorized = "".join(lines.values())
    anonymous = "".join(line for name, line in lines.items() if name != "Authorization")

    return _HeaderLines(
        authorized=f"\r\n{authorized}\r\n".encode("latin-1"),
        anonymous=f"\r\n{anonymous}\r\n".encode("latin-1"),
    )


@lru_cache(16)  # loading the system certificates takes as long as 100 requests
def _ssl_context(
    ca_cert: str | None, cert: str | None, key: str | None, insecure: bool, _cache_key: object
) -> ssl.SSLContext:
    import ssl

    context = ssl.create_default_context(cafile=ca_cert)
    if cert:
        context.load_cert_chain(cert, key)
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
