"""Helpers for counting the HTTP requests that an engine sends."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Engine

from pyrqlite import Connection
from pyrqlite._cluster.leader_probe import LEADER_READ


def driver_connection(engine: Engine) -> Connection:
    """Return a driver connection from the pool. All pooled connections share its cluster."""
    pooled = engine.raw_connection()
    connection = pooled.driver_connection
    pooled.close()
    assert isinstance(connection, Connection)
    return connection


@contextmanager
def requests(engine: Engine) -> Iterator[list[str]]:
    """Record the path and query string of each database request sent inside the block."""
    transport: Any = driver_connection(engine)._session.cluster.transport
    send, sent = transport.send, []

    def record(node: Any, request: Any) -> Any:
        # Ignore discovery requests and the watchdog's leader probes, which depend on timing.
        if request.path.startswith("/db/") and request.body is not LEADER_READ.body:
            sent.append(request.target)
        return send(node, request)

    transport.send = record
    try:
        yield sent
    finally:
        del transport.send
