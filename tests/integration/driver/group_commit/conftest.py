"""Sites on each kind of server, with and without foreign keys."""

from collections.abc import Iterator

import pytest

from tests.integration.driver.proxied_sites import Site
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer


@pytest.fixture
def site(server: RunningServer, io_mode: IOMode) -> Iterator[Site]:
    with Site(server.url, io_mode) as made:
        yield made


@pytest.fixture
def fk_site(fk_server: str, io_mode: IOMode) -> Iterator[Site]:
    with Site(fk_server, io_mode) as made:
        yield made
