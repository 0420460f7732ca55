"""Helpers for counting the HTTP requests that an engine sends."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any
from unittest import mock

from sqlalchemy import Engine

from pyrqlite._cluster.leader_probe import LEADER_READ


@contextmanager
def requests(engine: Engine) -> Iterator[list[str]]:
    """Record the path and query string of each database request sent inside the block."""
    with closing(engine.raw_connection()) as pooled:  # all pooled connections share a cluster
        transport = pooled.driver_connection._session.cluster.transport
    send, sent = transport.send, []

    def record(node: Any, request: Any) -> Any:
        # Ignore discovery requests and the watchdog's leader probes, which depend on timing.
        if request.path.startswith("/db/") and request.body is not LEADER_READ.body:
            sent.append(request.target)
        return send(node, request)

    with mock.patch.object(transport, "send", record):
        yield sent
