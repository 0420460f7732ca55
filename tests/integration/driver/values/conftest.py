"""Fixtures that connect to shared servers. Each test creates its own tables."""

from collections.abc import Iterator

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.secured import secured_url
from tests.support.servers import Server, reset_server


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest) -> str:
    """The URL of an empty database, parametrized over the embedded server and rqlited."""
    if secured := secured_url(request, "secured_cluster"):
        return secured

    fixture = {"embedded": "embedded_server", "rqlited": "rqlited_node"}[request.param]
    running: Server = request.getfixturevalue(fixture)
    reset_server(running.url)
    return running.url


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with pyrqlite.connect(url, autocommit=True) as connection:
        yield connection
    connection.close()
