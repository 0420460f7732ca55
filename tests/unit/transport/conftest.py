"""Fixtures that provide each transport implementation."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import requests

from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.event_loop import AsyncioTransport
from pyrqlite._transport.requests_session import RequestsTransport
from pyrqlite._transport.sans_io import Transport
from pyrqlite._transport.transport_options import TransportOptions
from tests.support.io_modes import BlockingTransportAdapter
from tests.unit.transport.helpers import MakeTransport


@pytest.fixture(params=["urllib3", "requests", "loop"])
def name(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def make(name: str) -> Iterator[MakeTransport]:
    """A factory that builds transports from options, and closes them after the test."""
    with ExitStack() as stack:

        def make_one(**options: Any) -> Transport:
            headers = options.pop("headers", {"User-Agent": "test", "Content-Type": "text/x"})
            made = TransportOptions(headers, **{"connect_timeout": 5.0, **options})
            transport: Transport
            if name == "requests":
                transport = RequestsTransport(made, stack.enter_context(requests.Session()))
            elif name == "loop":
                transport = BlockingTransportAdapter(AsyncioTransport(made))
            else:
                transport = BlockingTransport(made)
            stack.callback(transport.close)
            return transport

        yield make_one
