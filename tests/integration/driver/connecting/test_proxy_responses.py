"""A proxy, a firewall or a session changes what the driver learns about its request."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import requests
from requests.adapters import BaseAdapter, HTTPAdapter
from urllib3 import Retry

import pyrqlite
from pyrqlite import OperationalError, OutcomeUnknownError
from pyrqlite._transport.requests_session import RequestsTransport
from pyrqlite._transport.sans_io import NotSent, Request, RequestKind, ResponseLost
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.node import Node
from tests.support.io_modes import IOMode
from tests.support.proxy import APPLY, READ, Act, Message, Proxy, Reply, drop_response
from tests.support.rqlited import free_port
from tests.support.servers import RunningServer
from tests.support.socket_server import SocketServer, respond

pytestmark = pytest.mark.main

INSERT = "INSERT INTO orders (item) VALUES (?)"
ITEMS = "SELECT item FROM orders"


def response(status: int, body: bytes = b"") -> Reply:
    return Reply(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body), True)


def replace_response(status: int) -> Act:
    def act(proxy: Proxy, message: Message) -> Reply:
        proxy.forward(message)
        return response(status)

    return act


def reject(status: int, body: bytes = b"") -> Act:
    return lambda proxy, message: response(status, body)


def end_after(marker: bytes) -> Act:
    """End a response normally after the first `marker` in its body."""

    def act(proxy: Proxy, message: Message) -> Reply:
        body = proxy.forward(message).partition(b"\r\n\r\n")[2]
        return response(200, body[: body.index(marker) + len(marker)])

    return act


@pytest.fixture
def proxy(server: RunningServer) -> Iterator[Proxy]:
    with Proxy(server.url) as started:
        yield started


@pytest.fixture
def shop(proxy: Proxy, io_mode: IOMode) -> Iterator[pyrqlite.Connection]:
    with closing(io_mode.connect(proxy.url, autocommit=True, discovery=False)) as connection:
        connection.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT)")
        connection.execute(INSERT, ['{"parts":[{"n":1}]}'])
        connection.execute(ITEMS)
        yield connection


@pytest.mark.parametrize("status", [403, 404, 500])
def test_applied_write_succeeds_although_its_response_is_replaced(
    shop: pyrqlite.Connection, proxy: Proxy, status: int
) -> None:
    proxy.script(APPLY, replace_response(status))

    cursor = shop.execute(INSERT, ["tea"])
    assert (cursor.rowcount, cursor.lastrowid) == (1, 2)
    assert shop.execute(ITEMS).fetchall()[1:] == [("tea",)]


def test_blocked_write_fails_without_a_resend(shop: pyrqlite.Connection, proxy: Proxy) -> None:
    proxy.script(APPLY, reject(403, b"rule 7"))
    before = proxy.count(APPLY)

    with pytest.raises(OperationalError, match=r"HTTP 403 \(rule 7\).*firewall") as caught:
        shop.execute(INSERT, ["tea"])
    assert caught.value.node == caught.value.attempts[0].node == proxy.url
    assert type(caught.value) is OperationalError
    assert proxy.count(APPLY) == before + 1
    assert len(shop.execute(ITEMS).fetchall()) == 1


@pytest.mark.parametrize("marker", [b"", b'{"res', b"parts", b"}]}"])
def test_cut_result_is_read_again(shop: pyrqlite.Connection, proxy: Proxy, marker: bytes) -> None:
    proxy.script(READ, end_after(marker))

    assert shop.execute(ITEMS).fetchall() == [('{"parts":[{"n":1}]}',)]
    assert proxy.unused() == []


def test_result_that_is_always_cut(shop: pyrqlite.Connection, proxy: Proxy) -> None:
    proxy.script(READ, *[end_after(b"results")] * 9)

    with pytest.raises(OperationalError, match="incomplete") as caught:
        shop.execute(ITEMS)
    assert caught.value.node == caught.value.attempts[0].node == proxy.url


def test_no_compression_is_accepted(io_mode: IOMode) -> None:
    with SocketServer([respond(b"", "401 Unauthorized")]) as node:
        connection = io_mode.connect(f"http://127.0.0.1:{node.port}")
        with closing(connection), pytest.raises(pyrqlite.AccessDeniedError):
            connection.admin.status()
        assert node.received[0].header("Accept-Encoding") == "identity"


class TestRetryingSession:
    def session(self, retry: Retry | int) -> requests.Session:
        session = requests.Session()
        session.mount("http://", HTTPAdapter(max_retries=retry))
        return session

    @pytest.mark.parametrize(
        ("retry", "kind", "error"),
        [
            (0, RequestKind.WRITE, NotSent),
            (2, RequestKind.WRITE, NotSent),
            (Retry(2, read=0, status=0, allowed_methods=None), RequestKind.WRITE, NotSent),
            (Retry(2, allowed_methods=["POST"]), RequestKind.READ, NotSent),
            (Retry(2, allowed_methods=["POST"]), RequestKind.WRITE, ResponseLost),
            (Retry(2, status=0, allowed_methods=None), RequestKind.WRITE, ResponseLost),
            (Retry(2, read=0, allowed_methods=None), RequestKind.WRITE, ResponseLost),
        ],
    )
    def test_refused_connection(self, retry: Retry | int, kind: RequestKind, error: Any) -> None:
        node = Node("http", "127.0.0.1", free_port())
        request = Request("POST", "/", b"", kind)
        with self.session(retry) as session, pytest.raises(error):
            RequestsTransport(TransportOptions({}), session).send(node, request)

    def test_custom_adapter_is_taken_not_to_retry(self) -> None:
        class Unreachable(BaseAdapter):
            def send(self, *_: Any, **__: Any) -> requests.Response:
                raise requests.ConnectTimeout

        session = requests.Session()
        session.mount("http://", Unreachable())
        transport = RequestsTransport(TransportOptions({}), session)
        with pytest.raises(NotSent):
            transport.send(Node("http", "a", 4001), Request("POST", "/", b"", RequestKind.WRITE))

    @pytest.mark.parametrize("exactly_once", [True, False])
    def test_rejected_second_attempt(self, proxy: Proxy, exactly_once: bool) -> None:
        session = self.session(Retry(1, allowed_methods=None))
        options: dict[str, Any] = {"session": session, "exactly_once": exactly_once}
        with session, closing(pyrqlite.connect(proxy.url, autocommit=True, **options)) as shop:
            shop.execute("CREATE TABLE orders (item TEXT)")
            proxy.script(APPLY, drop_response, reject(429))

            if exactly_once:
                shop.execute(INSERT, ["tea"])
            else:
                with pytest.raises(OutcomeUnknownError):
                    shop.execute(INSERT, ["tea"])
            assert shop.execute(ITEMS).fetchall() == [("tea",)]
