"""A read that the server denies enters the Raft log only if that is harmless and allowed."""

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, DatabaseError, NotSupportedError
from tests.support.proxy import DRY_RUN, READ, Message, Proxy, Reply
from tests.support.servers import Server, reset_server


def deny(proxy: Proxy, message: Message) -> Reply:
    """Act as a later server, which denies EXPLAIN and two more PRAGMAs."""
    words = ("EXPLAIN", "PRAGMA freelist_count", "PRAGMA page_count")
    statements = [
        "PRAGMA writable_schema" if str(statement).startswith(words) else statement
        for statement in json.loads(message.body)
    ]
    response = proxy.forward(message._replace(body=json.dumps(statements).encode()))
    return Reply(response.replace(b"\r\n", b"\r\nX-Rqlite-Version: v12.3.4\r\n", 1), True)


@pytest.fixture
def proxy(embedded_server: Server) -> Iterator[Proxy]:
    reset_server(embedded_server.url)
    with Proxy(embedded_server.url, dict.fromkeys((READ, DRY_RUN), [deny] * 20)) as started:
        yield started


@pytest.fixture
def connection(proxy: Proxy) -> Iterator[Connection]:
    with closing(pyrqlite.connect(proxy.url, autocommit=True)) as opened:
        yield opened


def test_pragma_that_the_write_connection_denies_too(connection: Connection) -> None:
    with pytest.raises(NotSupportedError, match=r"12\.3\.4 does not allow PRAGMA freelist_count"):
        connection.execute("PRAGMA freelist_count")


def test_explain_is_not_sent_as_a_write(connection: Connection, proxy: Proxy) -> None:
    with pytest.raises(DatabaseError):
        connection.execute("EXPLAIN SELECT 1")
    assert proxy.count(DRY_RUN) == 0


def test_read_only_connection_sends_no_write(connection: Connection, proxy: Proxy) -> None:
    connection.execute("PRAGMA query_only = ON")
    with pytest.raises(DatabaseError, match="readonly"):
        connection.execute("PRAGMA page_count")
    assert proxy.count(DRY_RUN) == 0
