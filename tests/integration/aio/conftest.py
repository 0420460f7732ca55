"""Fixtures for the asyncio tests, which run their coroutines with `asyncio.run`."""

import pytest

import pyrqlite
from tests.support.servers import RunningServer

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (1, 0)"


@pytest.fixture
def url(server: RunningServer) -> str:
    """The URL of each kind of server, with a table `t` that contains the row (1, 0)."""
    connection = pyrqlite.connect(server.url, autocommit=True)
    connection.executescript(TABLE)
    connection.close()
    return server.url
