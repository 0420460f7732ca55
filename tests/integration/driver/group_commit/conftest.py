"""Sites on each kind of server, with and without foreign keys."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.integration.driver.group_commit.sites import Site
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer


@pytest.fixture
def site(server: RunningServer, io_mode: IOMode) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(server.url, io_mode, stack)


@pytest.fixture
def fk_site(fk_server: str, io_mode: IOMode) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(fk_server, io_mode, stack)
