"""Fixtures that provide each transport implementation, and TLS certificates."""

import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import requests
import trustme

from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.event_loop import AsyncioTransport
from pyrqlite._transport.requests_session import RequestsTransport
from pyrqlite._transport.sans_io import Transport
from pyrqlite._transport.transport_options import TransportOptions
from tests.support.io_modes import BlockingTransportAdapter
from tests.unit.transport.helpers import Certificates, MakeTransport


@pytest.fixture(params=["urllib3", "requests", "loop"])
def name(request: pytest.FixtureRequest) -> str:
    chosen: str = request.param
    return chosen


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


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    folder = tmp_path_factory.mktemp("certificates")
    authority, other = trustme.CA(), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    other.cert_pem.write_to_path(folder / "other.pem")
    client = authority.issue_cert("client@example.org")
    client.private_key_and_cert_chain_pem.write_to_path(folder / "client.pem")
    client.cert_chain_pems[0].write_to_path(folder / "cert.pem")
    client.private_key_pem.write_to_path(folder / "key.pem")

    def context(host: str) -> ssl.SSLContext:
        made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(host).configure_cert(made)
        return made

    mutual_tls = context("127.0.0.1")
    mutual_tls.verify_mode = ssl.CERT_REQUIRED
    authority.configure_trust(mutual_tls)
    return Certificates(
        folder / "ca.pem",
        folder / "other.pem",
        folder / "client.pem",
        folder / "cert.pem",
        folder / "key.pem",
        context("127.0.0.1"),
        context("example.org"),
        mutual_tls,
    )
