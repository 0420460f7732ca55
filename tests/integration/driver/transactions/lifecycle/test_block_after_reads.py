"""A `transaction()` block adopts an implicit transaction that has only read."""

from contextlib import suppress

import pytest

from pyrqlite import Connection, SerializationError
from tests.support.clients import query

INSERT = "INSERT INTO k VALUES (?, 1)"


@pytest.mark.parametrize(
    "read",
    ["SELECT * FROM k", "SELECT * FROM k WHERE key = 'a' FOR UPDATE", "PRAGMA table_info(k)"],
)
def test_each_block_commits(read: str, client: Connection, other: Connection) -> None:
    for key in "ab":
        query(client, read)
        with client.transaction():
            client.execute(INSERT, [key])
        assert not client.in_transaction
        assert (key,) in query(other, "SELECT key FROM k")


def test_earlier_reads_are_validated(client: Connection, other: Connection) -> None:
    query(client, "SELECT * FROM u")
    other.execute("INSERT INTO u (name) VALUES ('ann')")
    with pytest.raises(SerializationError), client.transaction():
        client.execute(INSERT, ["a"])
    assert query(client, "SELECT * FROM k") == []


def test_inner_block_does_not_commit(client: Connection) -> None:
    query(client, "SELECT * FROM k")
    with suppress(KeyError), client.transaction():
        with client.transaction():
            client.execute(INSERT, ["a"])
        raise KeyError
    assert not client.in_transaction
    assert query(client, "SELECT * FROM k") == []


@pytest.mark.parametrize(
    "first", ["INSERT INTO u (name) VALUES ('ann')", "BEGIN", "CREATE TEMP TABLE mine (x)"]
)
def test_block_is_a_savepoint_if_transaction_cannot_be_adopted(
    first: str, client: Connection, other: Connection
) -> None:
    client.execute(first)
    with client.transaction():
        client.execute(INSERT, ["a"])
    assert query(other, "SELECT key FROM k") == []
    client.commit()
    assert query(other, "SELECT key FROM k") == [("a",)]


def test_ping_neither_opens_nor_ends_a_transaction(client: Connection, other: Connection) -> None:
    client.ping()
    assert not client.in_transaction
    client.execute(INSERT, ["a"])
    client.ping()
    client.commit()
    assert query(other, "SELECT key FROM k") == [("a",)]
