"""Replicas that poll only when a read needs it, so that tests can count requests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients import Connect
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import IOMode
from tests.support.limits import without_timeouts
from tests.support.meter import Counting
from tests.support.replica_sites import Site
from tests.support.servers import RunningServer, Server

TABLES = """
DROP TABLE t;
CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, size REAL, data, day DATE, flag BOOLEAN);
CREATE TABLE line (id INTEGER PRIMARY KEY, t INTEGER NOT NULL, n INTEGER NOT NULL);
CREATE INDEX line_t ON line (t);
"""


@pytest.fixture(autouse=True)
def long_timeouts(fake_clock: FakeClock) -> Iterator[None]:
    with without_timeouts():
        yield


@pytest.fixture(autouse=True)
def recorded_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Include the poller's requests in the request counts."""
    monkeypatch.setattr(Counting, "records_polls", True)


@pytest.fixture
def site(server: RunningServer, tmp_path: Path) -> Iterator[Site]:
    """Each kind of server in turn, with the table `t`."""
    with Site(server.url, tmp_path) as made:
        yield made


@pytest.fixture
def any_site(embedded_server: Server, tmp_path: Path) -> Iterator[Site]:
    """A site on the embedded server, for tests that do not depend on the kind of server."""
    with Site(embedded_server.url, tmp_path, is_fresh=False) as made:
        yield made


@pytest.fixture
def path(site: Site) -> str:
    """The path of a downloaded replica that contains the empty TABLES."""
    site.writer.executescript(TABLES)
    site.warm()
    return str(site.path)


@pytest.fixture
def site_autocommit(site: Site, path: str, io_mode: IOMode) -> Connect:
    """A factory for autocommit connections. They use a replica only if `replica` is passed."""
    return lambda **options: site.connect(io_mode.connect, **{"replica": None, **options})
