"""Create synchronous and asyncio engines, and record their requests."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any
from unittest import mock

import pytest
from sqlalchemy import Engine, create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

from pyrqlite._cluster.leader_probe import LEADER_READ

MakeEngine = Callable[..., Engine]

both_engines = pytest.mark.parametrize("create", [create_engine, create_async_engine])


def with_engine(create: Any, url: str, use: Callable[[Engine], object], **options: Any) -> None:
    """Call `use` with a synchronous or asyncio `sqlite+rqlite://` engine for an HTTP URL."""
    engine = create(url.replace("http", "sqlite+rqlite", 1), **options)

    def run(engine: Engine) -> None:
        try:
            use(engine)
        finally:
            engine.dispose()

    if isinstance(engine, Engine):
        run(engine)
    else:
        asyncio.run(greenlet_spawn(run, engine.sync_engine))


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
