"""Creating the driver's system tables does not conflict with a check for an empty database."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

import pyrqlite
from pyrqlite import SerializationError
from tests.support.clients import Connect, query
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

COUNT = "SELECT count(*) FROM sqlite_master"


@pytest.fixture
def connect_to_empty(server: RunningServer) -> Iterator[Connect]:
    """A connection factory for an empty database."""
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(
            closing(pyrqlite.connect(server.url, **options))
        )


@pytest.mark.parametrize("level", ["SERIALIZABLE", "DEFERRED"])
def test_system_tables_do_not_conflict(connect_to_empty: Connect, level: str) -> None:
    connection = connect_to_empty(isolation_level=level)
    with connection.transaction():
        assert query(connection, COUNT) == [(0,)]
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        connection.execute("INSERT INTO t (n) VALUES (7)")
    assert query(connection, "SELECT * FROM t") == [(1, 7)]


def test_table_created_by_another_client_conflicts(
    connect_to_empty: Connect, server: RunningServer
) -> None:
    connection = connect_to_empty()
    assert query(connection, COUNT) == [(0,)]
    connection.execute("CREATE TABLE t (n)")
    assert send_once(server.url, "POST", "/db/execute", b'["CREATE TABLE u (n)"]').status == 200
    with pytest.raises(SerializationError):
        connection.commit()


@pytest.mark.parametrize("has_versions", [False, True])
@pytest.mark.parametrize("is_after_write", [False, True])
def test_stale_schema_cache_does_not_conflict(
    connect_to_empty: Connect, server: RunningServer, has_versions: bool, is_after_write: bool
) -> None:
    connection = connect_to_empty()
    connection.execute("CREATE TABLE first (n)" if has_versions else COUNT)
    connection.commit()
    query(connection, COUNT)
    connection.commit()
    create = b'["CREATE TABLE t (id INTEGER PRIMARY KEY, n)"]'
    assert send_once(server.url, "POST", "/db/execute", create).status == 200
    with connection.transaction():
        if is_after_write:
            connection.execute("CREATE TABLE own (n)")
        query(connection, COUNT)
        connection.execute("INSERT INTO t (n) VALUES (7)")
    assert query(connection, "SELECT n FROM t") == [(7,)]
