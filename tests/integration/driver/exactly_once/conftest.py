"""A `Site` on each kind of server, in each I/O mode."""

from collections.abc import Iterator

import pytest

from pyrqlite._plan.binding.system_table_names import ROW_KEYS, create
from tests.integration.driver.proxied_sites import Site
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER CHECK (n < 1000))"


@pytest.fixture
def bank(server: RunningServer, io_mode: IOMode) -> Iterator[Site]:
    """A counter in row 1 of table `t`."""
    with Site(server.url, io_mode, timeout=30.0) as site:
        # Create the key table now. Creating it later would make the first commit revalidate.
        site.direct.executescript(f"{TABLE}; {create(ROW_KEYS)}; INSERT INTO t VALUES (1, 0)")
        yield site
