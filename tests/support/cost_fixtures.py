"""Servers with and without foreign keys, and a fake clock that makes counts reproducible."""

from collections.abc import Iterator

import pytest

from pyrqlite.local_cluster import find_rqlited
from rqlite_embedded import EmbeddedServer, Options
from tests.support.fake_clock import FakeClock
from tests.support.rqlited import NodeOptions, running_node
from tests.support.servers import reset_server


@pytest.fixture(scope="package", params=[False, True], ids=["keys_off", "keys_on"])
def shared_url(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """The URL of rqlited if installed, or of the embedded server. Both get the same requests."""
    if (binary := find_rqlited()) is None:
        with EmbeddedServer(None, Options(fk=request.param)) as server:
            yield server.url
    else:
        options = NodeOptions(foreign_keys=request.param)
        with running_node(binary, tmp_path_factory.mktemp("counts"), options) as node:
            yield node.url


@pytest.fixture
def url(shared_url: str) -> str:
    """The URL of an empty database."""
    reset_server(shared_url)
    return shared_url


@pytest.fixture(autouse=True)
def long_transactions(fake_clock: FakeClock) -> None:
    """Make every commit recheck its reads, as in a long-running transaction."""
    fake_clock.be_slow()


@pytest.fixture
def short_transactions(fake_clock: FakeClock) -> None:
    """Make every commit skip the recheck of its reads."""
    fake_clock.be_fast()
