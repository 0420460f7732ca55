"""Fixtures for in-process and HTTP access to the embedded server."""

from collections.abc import Iterator

import pytest

from rqlite_embedded import EmbeddedServer, open_database
from tests.integration.embedded.api_client import ApiClient, in_process, over_http
from tests.support.plain_http import PlainClient


@pytest.fixture
def local_api() -> Iterator[ApiClient]:
    """An in-process client for an empty database."""
    with open_database() as handler:
        yield in_process(handler)


@pytest.fixture
def http_server() -> Iterator[EmbeddedServer]:
    """A running server with an empty database."""
    with EmbeddedServer() as server:
        yield server


@pytest.fixture
def remote_api(http_server: EmbeddedServer) -> Iterator[ApiClient]:
    """An HTTP client for an empty database."""
    with PlainClient(http_server.url) as client:
        yield over_http(client)


@pytest.fixture(params=["local_api", "remote_api"], ids=["local", "remote"])
def api(request: pytest.FixtureRequest) -> ApiClient:
    """A client for an empty database, parametrized over in-process and HTTP access."""
    return request.getfixturevalue(request.param)
