"""Low fetch limits make a few hundred rows a large table. These tests also run with a replica."""

from collections.abc import Iterator

import pytest

from rqlite_embedded import EmbeddedServer, Options
from tests.integration.driver.with_replica import connect as connect
from tests.integration.driver.with_replica import has_replica as has_replica
from tests.support.fake_clock import FakeClock
from tests.support.limits import low_fetch_limits as low_fetch_limits
from tests.support.servers import RunningServer, reset_server
from tests.support.sqlite_oracle import both as both


@pytest.fixture(
    params=[
        "embedded",
        pytest.param("rqlited", marks=pytest.mark.rqlited),
        pytest.param("fk", marks=pytest.mark.rqlited),
    ]
)
def server(request: pytest.FixtureRequest) -> Iterator[RunningServer]:
    """The embedded server with foreign keys, and rqlited without and with them."""
    if request.param == "embedded":
        with EmbeddedServer(None, Options(fk=True)) as embedded:
            yield RunningServer("embedded", embedded.url)
    else:
        name = "rqlited_with_keys" if request.param == "fk" else "rqlited_node"
        url = request.getfixturevalue(name).url
        reset_server(url)
        yield RunningServer("rqlited", url)


@pytest.fixture(autouse=True)
def _reproducible_counts(low_fetch_limits: None, fake_clock: FakeClock) -> None:
    """Lower the limits and stop background requests in every test."""


@pytest.fixture
def schema_script() -> str:
    """Each test creates the tables that it needs."""
    return "CREATE TABLE unrelated (id INTEGER PRIMARY KEY AUTOINCREMENT, n)"
