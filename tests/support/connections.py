"""Fixtures for connections, HTTP transports and TLS certificates."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

import pytest
import requests
import trustme

from pyrqlite import Connection
from tests.support.io_modes import SYNC, IOMode
from tests.support.rqlited import NodeOptions, TLSFiles


class ConnectTo(Protocol):
    """The type of the `connect_autocommit` fixture, which takes the address to connect to."""

    def __call__(
        self, target: str | None = None, *, io_mode: IOMode = SYNC, **options: Any
    ) -> Connection: ...


@pytest.fixture
def connect_autocommit() -> Iterator[ConnectTo]:
    """A factory for connections that default to autocommit and are closed after the test."""
    with ExitStack() as stack:

        def open_one(
            target: str | None = None, *, io_mode: IOMode = SYNC, **options: Any
        ) -> Connection:
            connection = io_mode.connect(target, **{"autocommit": True, **options})
            stack.callback(connection.close)
            return connection

        yield open_one


@pytest.fixture(params=["urllib3", "requests"])
def transport(request: pytest.FixtureRequest) -> Iterator[dict[str, Any]]:
    """Connection options for the built-in transport, then for a `requests.Session`."""
    if request.param == "urllib3":
        yield {}
    else:
        with requests.Session() as session:
            yield {"session": session}


@dataclass(frozen=True)
class Files:
    """Paths to PEM files for TLS tests. `untrusted` is a certificate signed by `other_ca`."""

    ca: str
    other_ca: str
    cert: str
    key: str
    client: str
    untrusted: str


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    folder = tmp_path_factory.mktemp("pem")
    authority, other = trustme.CA(), trustme.CA()
    server = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(folder / "ca.pem")
    other.cert_pem.write_to_path(folder / "other.pem")
    server.private_key_pem.write_to_path(folder / "key.pem")
    server.cert_chain_pems[0].write_to_path(folder / "cert.pem")
    authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(
        folder / "client.pem"
    )
    other.issue_cert("untrusted").private_key_and_cert_chain_pem.write_to_path(
        folder / "untrusted.pem"
    )
    names = ("ca", "other", "cert", "key", "client", "untrusted")
    return Files(*(str(folder / f"{name}.pem") for name in names))


def tls_options(files: Files, *, verify_client: bool) -> NodeOptions:
    return NodeOptions(
        tls=TLSFiles(Path(files.cert), Path(files.key), Path(files.ca), verify_client)
    )
