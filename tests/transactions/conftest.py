"""Connections to each kind of server, with a few tables."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyrqlite import Connection
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer
from tests.transactions.clients import Connect, connection_factory
from tests.transactions.waiting import Clock

TABLES = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT);
CREATE TABLE u (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER NOT NULL DEFAULT 0);
CREATE TABLE k (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE plain (x, y);
"""


@pytest.fixture
def connect(server: RunningServer, io_mode: IOMode) -> Iterator[Connect]:
    """Create the empty TABLES and yield a connection factory. Autocommit is off by default."""
    opened: list[Connection] = []
    open_connection = connection_factory(server.url, opened, io_mode)
    setup = open_connection(autocommit=True)
    setup.executescript(TABLES)
    yield open_connection
    for connection in opened:
        if not connection.closed:
            connection.rollback()
            connection.close()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> Clock:
    """A fake clock for lock waiters. Background lease renewal is disabled."""
    return Clock(monkeypatch)


@pytest.fixture(params=["young", "old"])
def each_age(request: pytest.FixtureRequest, fake_clock: FakeClock) -> None:
    """Run the test with short ("young") and long ("old") transactions.

    A short transaction's commit checks only versions. A long transaction also rechecks its results.
    """
    if request.param == "old":
        fake_clock.be_slow()


@pytest.fixture
def client(connect: Connect) -> Connection:
    """A connection with autocommit off."""
    return connect()


@pytest.fixture
def other(connect: Connect) -> Connection:
    """A second connection, in autocommit mode."""
    return connect(autocommit=True)
