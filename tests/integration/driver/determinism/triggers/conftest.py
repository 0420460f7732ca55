"""Connections whose writes are repeated by a late twin of the server."""

from collections.abc import Iterator
from functools import partial

import pytest

from pyrqlite import Connection
from rqlite_embedded import EmbeddedServer, Options
from tests.integration.driver.determinism.triggers.shapes import NOW, TABLES
from tests.support.clients import Connect, connection_factory
from tests.support.servers import reset_server
from tests.support.twin import Twin, twin_of


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def twin(request: pytest.FixtureRequest) -> Iterator[Twin]:
    """The twin of an empty server that enforces foreign keys."""
    if request.param == "embedded":
        with EmbeddedServer(None, Options(fk=True)) as server, twin_of(server.url) as started:
            yield started
    else:
        url = request.getfixturevalue("rqlited_with_keys").url
        reset_server(url)
        with twin_of(url) as started:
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
