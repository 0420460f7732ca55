"""A server with foreign keys and one without, and counts that do not depend on time."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyrqlite.local_cluster import find_rqlited
from rqlite_embedded import EmbeddedServer, Options
from tests.support.fake_clock import FakeClock
from tests.support.rqlited import NodeOptions, running_node
from tests.support.servers import fresh


@pytest.fixture(scope="package", params=[False, True], ids=["keys_off", "keys_on"])
def shared_url(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """A real node if there is one, else the embedded server: the driver sends the same to both."""
    if (binary := find_rqlited()) is None:
        with EmbeddedServer(None, Options(fk=request.param)) as server:
            yield server.url
    else:
        options = NodeOptions(foreign_keys=request.param)
        with running_node(binary, tmp_path_factory.mktemp("counts"), options) as node:
            yield node.url


@pytest.fixture
def url(shared_url: str) -> str:
    """The address of an empty database."""
    fresh(shared_url)
    return shared_url


@pytest.fixture(autouse=True)
def _long_transactions(fake_clock: FakeClock) -> None:
    """Each commit looks at its reads again, as it does after some milliseconds."""
    fake_clock.be_slow()


@pytest.fixture
def short_transactions(fake_clock: FakeClock) -> None:
    """No commit does."""
    fake_clock.be_fast()
