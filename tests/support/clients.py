"""Open connections and run statements on them.

A folder's conftest.py imports the fixtures `connect`, `client`, `other` and `schema_script`.
"""

from collections.abc import Callable, Iterator
from contextvars import Context
from functools import partial
from typing import Any

import pytest

from pyrqlite import Connection, OperationalError
from pyrqlite._database.writes.autocommit import wait_for_queue
from pyrqlite._runner import run
from tests.support.io_modes import SYNC, IOMode
from tests.support.servers import RunningServer

Connect = Callable[..., Connection]

TABLES = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT);
CREATE TABLE u (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER NOT NULL DEFAULT 0);
CREATE TABLE k (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE plain (x, y);
"""


def as_process(number: int) -> dict[str, Any]:
    """Return the connection options for a simulated process. The test's own process is number 0.

    Connections with different numbers share no sockets, caches, reserved keys or lock queue. They
    still know of each other's last write. Connections to ":memory:" and "file:" are not separated.

    Most tests use this through a connection factory, as in `connect(process=1)`.
    """
    if number == 0:
        return {}

    # Any option that is part of `Options.shared_by` would do.
    return {"connect_timeout": 30.0 + number}


def connection_factory(
    url: str | None, opened: list[Connection], io_mode: IOMode = SYNC
) -> Connect:
    """Return a connection factory for `url` that appends each connection to `opened`.

    Autocommit is off by default. Pass `process=1` to simulate another process (see `as_process`).
    """

    def connect(
        target: str | None = url, *, io_mode: IOMode = io_mode, process: int = 0, **options: Any
    ) -> Connection:
        options = {"autocommit": False, **as_process(process), **options}
        connection = io_mode.connect(target, **options)
        opened.append(connection)
        return connection

    return connect


@pytest.fixture
def connect_autocommit() -> Iterator[Connect]:
    """A factory that takes an address. Its connections default to autocommit, and close after the test."""
    opened: list[Connection] = []
    yield partial(connection_factory(None, opened), autocommit=True)
    for connection in reversed(opened):
        connection.close()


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


def query(connection: Connection, sql: str, *values: Any) -> list[Any]:
    """Execute a query and return all rows."""
    return connection.execute(sql, values).fetchall()


def as_another_client(function: Callable[..., object], *arguments: Any) -> None:
    """Call `function` in a new context, hiding its writes from any active retry helper."""
    Context().run(function, *arguments)


def write_unless_locked(connection: Connection, sql: str) -> bool:
    """Run a write as another client. Return False if the database lock prevents it."""
    try:
        as_another_client(connection.execute, sql)
    except OperationalError as error:
        if str(error) != "database is locked":
            raise
        return False
    return True


def write_by_queue(connection: Any, sql: str, values: Any = ()) -> Any:
    """Queue a write, which bypasses locks and assertions. Wait for the node, and return the cursor."""
    cursor, session = connection.execute(sql, values, queue=True), connection._session
    run(wait_for_queue(session, 30), session.cluster.open_transport().send)
    return cursor
