"""Servers with and without `-fk`, for the tests that must hold on both."""

from collections.abc import Iterator

import pytest

from rqlite_embedded import EmbeddedServer, Options
from tests.support.servers import reset_server


@pytest.fixture(params=[True, False], ids=["fk", "no-fk"])
def has_fk(request: pytest.FixtureRequest) -> bool:
    return request.param


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def any_server(request: pytest.FixtureRequest, has_fk: bool) -> Iterator[str]:
    """The URL of a server with an empty database, parametrized like `server` and over `-fk`."""
    if request.param == "embedded":
        with EmbeddedServer(None, Options(fk=has_fk)) as server:
            yield server.url
    else:
        node = request.getfixturevalue("rqlited_with_keys" if has_fk else "rqlited_node")
        reset_server(node.url)
        yield node.url
