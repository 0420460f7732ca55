"""A `Bank` on each kind of server, in each I/O mode."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.integration.driver.exactly_once.bank import Bank
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer


@pytest.fixture
def bank(server: RunningServer, io_mode: IOMode) -> Iterator[Bank]:
    with ExitStack() as stack:
        yield Bank(server.url, io_mode, stack)
