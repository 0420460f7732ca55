"""Connections whose writes are repeated by a late twin of the server."""

from collections.abc import Iterator
from functools import partial

import pytest

from pyrqlite import Connection
from tests.integration.driver.determinism.triggers.shapes import NOW, TABLES
from tests.support.clients import Connect, connection_factory
from tests.support.twin import Twin


@pytest.fixture
def has_fk() -> bool:
    return True


@pytest.fixture
def twin(any_server: str) -> Iterator[Twin]:
    """The twin of an empty server that enforces foreign keys."""
    with Twin(any_server) as started:
        yield started


@pytest.fixture
def connect(twin: Twin) -> Iterator[Connect]:
    """A factory for autocommit connections whose clock stands at `NOW`."""
    opened: list[Connection] = []
    factory = connection_factory(twin.url, opened)
    yield partial(factory, autocommit=True, discovery=False, clock=lambda: NOW)
    for connection in opened:
        connection.rollback()
        connection.close()


@pytest.fixture
def db(connect: Connect) -> Connection:
    """A connection to a database with `TABLES`, whose schema is cached."""
    connection = connect()
    connection.executescript(TABLES)
    connection.execute("DELETE FROM item WHERE id = 0")
    return connection
