"""Connections to each kind of server, with a few tables."""

from collections.abc import Iterator

import pytest

from pyrqlite import Connection
from tests.support.clients import Connect, connection_factory
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer

TABLES = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT);
CREATE TABLE u (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER NOT NULL DEFAULT 0);
CREATE TABLE k (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE plain (x, y);
"""


@pytest.fixture
def schema_script() -> str:
    """The DDL that `connect` runs. Override this in a module that needs other tables."""
    return TABLES


@pytest.fixture
def connect(server: RunningServer, io_mode: IOMode, schema_script: str) -> Iterator[Connect]:
    """Create the tables and yield a connection factory. Autocommit is off by default."""
    opened: list[Connection] = []
    open_connection = connection_factory(server.url, opened, io_mode)
    setup = open_connection(autocommit=True)
    setup.executescript(schema_script)
    yield open_connection
    for connection in opened:
        if not connection.closed:
            connection.rollback()
            connection.close()


@pytest.fixture
def client(connect: Connect) -> Connection:
    """A connection with autocommit off."""
    return connect()


@pytest.fixture
def other(connect: Connect) -> Connection:
    """A second connection, in autocommit mode."""
    return connect(autocommit=True)
