"""The first transaction of a program asks whether the database is empty, while the driver makes its tables."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

import pyrqlite
from pyrqlite import SerializationError
from tests.plain_http import send_once
from tests.servers import RunningServer
from tests.transactions.clients import Connect, query

COUNT = "SELECT count(*) FROM sqlite_master"


@pytest.fixture
def connect(server: RunningServer) -> Iterator[Connect]:
    """Opens connections to a database without any table."""
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(
            closing(pyrqlite.connect(server.url, **options))
        )


@pytest.mark.parametrize("level", ["SERIALIZABLE", "DEFERRED"])
def test_tables_of_the_driver_are_no_conflict(connect: Connect, level: str) -> None:
    connection = connect(isolation_level=level)
    with connection.transaction():
        assert query(connection, COUNT) == [(0,)]
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        connection.execute("INSERT INTO t (n) VALUES (7)")
    assert query(connection, "SELECT * FROM t") == [(1, 7)]


def test_table_of_another_program_is_one(connect: Connect, server: RunningServer) -> None:
    connection = connect()
    assert query(connection, COUNT) == [(0,)]
    connection.execute("CREATE TABLE t (n)")
    assert send_once(server.url, "POST", "/db/execute", b'["CREATE TABLE u (n)"]').status == 200
    with pytest.raises(SerializationError):
        connection.commit()
