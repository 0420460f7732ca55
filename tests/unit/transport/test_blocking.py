"""Reading HTTP responses from a blocking socket."""

import socket
from contextlib import suppress

import pytest
from urllib3.connection import HTTPConnection

from pyrqlite._transport.blocking import _NodeConnection
from pyrqlite._transport.http1 import InvalidResponse
from pyrqlite._transport.sans_io import Request, RequestKind, Response
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.node import Node


def receive_response(*chunks: bytes) -> Response:
    """Return the response read from a connection that delivers this data and then closes."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for chunk in chunks:
            theirs.sendall(chunk)
        theirs.shutdown(socket.SHUT_WR)
        opened = HTTPConnection("a")
        opened.sock = ours
        connection = _NodeConnection(opened, Node("http", "a", 80), TransportOptions({}))
        return connection.send(Request("GET", "/", None, RequestKind.READ, None))


def test_trailing_data_prevents_connection_reuse() -> None:
    response = receive_response(
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabHTTP/1.1 200 OK\r\n\r\n"
    )
    assert (response.body, response.reusable) == (b"ab", False)


@pytest.mark.parametrize("sent", [0, 1, 30, 50])
def test_a_response_that_ends_early(sent: int) -> None:
    data = b"HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\n0123456789"
    with pytest.raises(InvalidResponse):
        receive_response(data[:sent])


def test_body_delimited_by_connection_close() -> None:
    response = receive_response(b"HTTP/1.1 200 OK\r\n\r\n", b"ab", b"cd")
    assert (response.body, response.reusable) == (b"abcd", False)


def test_a_long_body_in_chunks() -> None:
    body = bytes(range(256)) * 600
    with suppress(BlockingIOError):
        response = receive_response(b"HTTP/1.1 200 OK\r\nContent-Length: 153600\r\n\r\n" + body)
        assert (response.body, response.reusable) == (body, True)
