"""Low fetch limits make a few hundred rows a large table. These tests also run with a replica."""

from collections.abc import Callable

import pytest

from tests.integration.driver.with_replica import connect as connect
from tests.integration.driver.with_replica import has_replica as has_replica
from tests.support.fake_clock import FakeClock
from tests.support.limits import low_fetch_limits as low_fetch_limits
from tests.support.servers import RunningServer


@pytest.fixture(
    params=[
        "embedded",
        pytest.param("rqlited", marks=pytest.mark.rqlited),
        pytest.param("fk", marks=pytest.mark.rqlited),
    ]
)
def server(request: pytest.FixtureRequest, empty_server: Callable) -> RunningServer:
    """The embedded server with foreign keys, and rqlited without and with them."""
    kind = "embedded" if request.param == "embedded" else "rqlited"
    return RunningServer(kind, empty_server(kind, has_fk=request.param != "rqlited"))


@pytest.fixture(autouse=True)
def _reproducible_counts(low_fetch_limits: None, fake_clock: FakeClock) -> None:
    """Lower the limits and stop background requests in every test."""


@pytest.fixture
def schema_script() -> str:
    """Each test creates the tables that it needs."""
    return "CREATE TABLE unrelated (id INTEGER PRIMARY KEY AUTOINCREMENT, n)"
