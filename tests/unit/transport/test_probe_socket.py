"""A probe ends with its search, apart from one that can leave an open socket for the next."""

import socket
import sys
import threading
from contextlib import ExitStack, closing

import pytest

from pyrqlite._runner import send_in_threads
from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.sans_io import Request, RequestKind, Send, SendAll
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.node import Node
from tests.support.certificates import Files
from tests.support.rqlited import wait_until
from tests.support.socket_server import SECONDS, SocketServer, respond
from tests.unit.transport.helpers import server_context

STATUS = Request("GET", "/status")  # it never times out


def search(transport: BlockingTransport, node: Node, times: int) -> set[threading.Thread]:
    """Run searches that get no response, and return the threads that they have left."""
    before = set(threading.enumerate())
    for _ in range(times):
        assert not send_in_threads(SendAll([Send(node, STATUS)], 0.01, bool), transport.send)
    return set(threading.enumerate()) - before


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_probes_of_an_unreachable_node_end() -> None:
    with ExitStack() as stack:
        transport = stack.enter_context(closing(BlockingTransport(TransportOptions({}))))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        # With a full backlog, the kernel drops further connection requests, as a firewall does.
        stack.enter_context(socket.create_connection(listener.getsockname()))

        threads = search(transport, Node("http", *listener.getsockname()), 5)
        wait_until(lambda: not any(t.is_alive() for t in threads), what="the probes have ended")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_one_probe_of_a_frozen_node_remains(scheme: str, files: Files) -> None:
    transport = BlockingTransport(TransportOptions({}, ca_cert=files.ca))
    with closing(transport), socket.create_server(("127.0.0.1", 0)) as listener:
        threads = search(transport, Node(scheme, *listener.getsockname()), 8)
        wait_until(lambda: sum(t.is_alive() for t in threads) <= 1, what="the probes have ended")


def test_slow_handshake_leaves_a_socket_for_the_next_search(files: Files) -> None:
    abandoned = Wakeup[None]()
    context = server_context(files.cert, files.key)
    context.sni_callback = lambda *_: abandoned.set_result(None)
    transport = BlockingTransport(TransportOptions({}, ca_cert=files.ca))

    with SocketServer([respond()] * 2, tls=context) as server, closing(transport):
        node = Node("https", "127.0.0.1", server.port)
        transport.send(node, STATUS._replace(abandoned=abandoned))
        assert abandoned.done()

        send_in_threads(SendAll([Send(node, STATUS)], SECONDS, bool), transport.send)
        assert [request.connection for request in server.received] == [0, 0]


def test_late_heartbeat_is_still_sent() -> None:
    heartbeat = Request("POST", "/", b"[]", RequestKind.REPEATABLE_WRITE, has_own_socket=True)
    transport = BlockingTransport(TransportOptions({}))

    with SocketServer([respond()]) as server, closing(transport):
        send = Send(Node("http", "127.0.0.1", server.port), heartbeat)
        send_in_threads(SendAll([send], 0.0, bool), transport.send)
        wait_until(lambda: server.received, what="the heartbeat has arrived")
