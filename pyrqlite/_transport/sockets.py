"""Blocking sockets: how one is opened, and how a thread waits for a response on it."""

from __future__ import annotations

import time
from collections.abc import Callable

from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError

from pyrqlite._transport import TransportOptions, connect_error, next_probe_delay
from pyrqlite._transport.io import NodeUnresponsive, Request, Watch
from pyrqlite.node import Node


def open_connection(options: TransportOptions, node: Node, request: Request) -> HTTPConnection:
    """Connect to the node, and check its certificate; raises NotSent."""
    seconds = options.connect_seconds(request)
    connection: HTTPConnection
    if node.scheme == "https":
        context = options.make_ssl_context()
        connection = HTTPSConnection(node.host, node.port, timeout=seconds, ssl_context=context)
    else:
        connection = HTTPConnection(node.host, node.port, timeout=seconds)
    try:
        connection.connect()
    except (OSError, HTTPError) as error:
        connection.close()
        raise connect_error(error, seconds) from error
    return connection


def wait_watched(
    is_ready: Callable[[float], bool], waited: float, timeout: float | None, watch: Watch
) -> None:
    """Wait until a socket is ready, after `waited` seconds in vain; raises TimeoutError or NodeUnresponsive."""
    began = time.monotonic() - waited
    while True:
        pause = next_probe_delay(waited, timeout)
        if waited and not watch() and not is_ready(0.0):
            raise NodeUnresponsive
        # The time that the watch took is part of the pause.
        if is_ready(max(0.0, began + waited + pause - time.monotonic())):
            return
        waited = time.monotonic() - began
