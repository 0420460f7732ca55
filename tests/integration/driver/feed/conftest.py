"""A database, and a consumer of its feed."""

import pytest

from pyrqlite import Connection
from tests.integration.driver.feed.consumer import Consumer
from tests.support.servers import empty_url

_RQLITED = pytest.param("rqlited_node", marks=[pytest.mark.rqlited, pytest.mark.slow])


@pytest.fixture(params=["embedded_server", _RQLITED])
def url(request: pytest.FixtureRequest) -> str:
    """Each kind of server in turn, with an empty database."""
    return empty_url(request, request.param)


@pytest.fixture
def consumer(connection: Connection) -> Consumer:
    """A consumer of all tracked tables that has not read anything yet."""
    return Consumer(connection)
