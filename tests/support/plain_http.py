"""A minimal standard-library HTTP client that sends requests exactly as a test specifies them."""

import json
import select
import ssl
from base64 import b64encode
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit


@dataclass(frozen=True)
class PlainResponse:
    """An HTTP response with its status, raw headers and complete body."""

    status: int
    headers: tuple[tuple[str, str], ...]
    body: bytes

    def header(self, name: str) -> str | None:
        """Return the first value of a header, or None. `name` is case-insensitive."""
        return next((value for key, value in self.headers if key.lower() == name.lower()), None)

    @property
    def text(self) -> str:
        return self.body.decode("utf-8", "replace")

    @property
    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class PlainClient(AbstractContextManager):
    """Sends raw requests to one server over one connection that is kept open.

    Args:
        url: ``http://host:port`` or ``https://host:port``.
        timeout: seconds for each socket operation.
        context: TLS settings for https.
    """

    url: str
    timeout: float = 30.0
    context: ssl.SSLContext | None = None

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._connection.close()

    def send(
        self,
        method: str,
        target: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> PlainResponse:
        """Send a request and read the complete response. Never retries.

        Raises:
            OSError, http.client.HTTPException: No complete response was received.
        """
        try:
            return self._exchange(method, target, body, headers or {})
        except BaseException:
            self.close()
            raise

    def _exchange(
        self, method: str, target: str, body: bytes | None, headers: Mapping[str, str]
    ) -> PlainResponse:
        connection = self._connection
        # An idle socket becomes readable when the server closes it.
        if connection.sock and select.select([connection.sock], [], [], 0)[0]:
            connection.close()

        connection.putrequest(method, target, skip_accept_encoding=True)
        for name, value in headers.items():
            connection.putheader(name, value)
        chunked = headers.get("Transfer-Encoding") == "chunked"
        if not chunked and (body is not None or method in {"POST", "PUT", "PATCH"}):
            connection.putheader("Content-Length", str(len(body or b"")))
        connection.endheaders(body, encode_chunked=chunked)

        response = connection.getresponse()
        return PlainResponse(response.status, tuple(response.getheaders()), response.read())

    @cached_property
    def _connection(self) -> HTTPConnection:
        """The connection, which opens a socket whenever a request needs one."""
        url = urlsplit(self.url)
        if url.scheme == "http":
            return HTTPConnection(url.hostname, url.port, timeout=self.timeout)
        return HTTPSConnection(url.hostname, url.port, timeout=self.timeout, context=self.context)


def send_once(
    url: str,
    method: str,
    target: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    timeout: float = 30.0,
    context: ssl.SSLContext | None = None,
) -> PlainResponse:
    """Send one request on a new connection. See `PlainClient.send`."""
    with PlainClient(url, timeout, context) as client:
        return client.send(method, target, body, headers)


def basic_authorization(username: str, password: str) -> str:
    """Return the Authorization header value for HTTP Basic authentication."""
    return "Basic " + b64encode(f"{username}:{password}".encode()).decode("ascii")


def post(url: str, target: str, statements: list[str]) -> Any:
    """Send statements without the driver and return the decoded JSON response.

    `url` may have the credentials and the `ca_cert` option of a secured cluster.
    """
    parts = urlsplit(url)
    headers = {"Content-Type": "application/json"}
    if parts.username:
        password = unquote(parts.password or "")
        headers["Authorization"] = basic_authorization(unquote(parts.username), password)

    ca_cert = dict(parse_qsl(parts.query)).get("ca_cert")
    context = ssl.create_default_context(cafile=ca_cert) if ca_cert else None

    body = json.dumps(statements).encode()
    return send_once(url, "POST", target, body, headers, context=context).json


def execute_over_http(url: str, *statements: str, may_fail: bool = False) -> int:
    """Execute statements without the driver, and return how many succeeded."""
    results = post(url, "/db/execute?norwrandom&norwtime", list(statements))["results"]
    errors = [result["error"] for result in results if "error" in result]
    assert may_fail or not errors, errors
    return len(results) - len(errors)


def download(url: str, target: str = "/db/backup") -> bytes:
    """Return the server's file, without the driver."""
    response = send_once(url, "GET", target)
    assert response.status == 200, response
    return response.body
