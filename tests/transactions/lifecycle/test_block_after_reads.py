"""A `transaction()` block adopts an implicit transaction that has only read."""

from __future__ import annotations

from contextlib import suppress

import pytest

from pyrqlite import Connection, SerializationError
from tests.transactions.clients import query

INSERT = "INSERT INTO k VALUES (?, 1)"


@pytest.mark.parametrize(
    "read",
    ["SELECT * FROM k", "SELECT * FROM k WHERE key = 'a' FOR UPDATE", "PRAGMA table_info(k)"],
)
def test_each_block_commits(read: str, one: Connection, other: Connection) -> None:
    for key in "ab":
        query(one, read)
        with one.transaction():
            one.execute(INSERT, [key])
        assert not one.in_transaction
        assert (key,) in query(other, "SELECT key FROM k")


def test_earlier_reads_are_validated(one: Connection, other: Connection) -> None:
    query(one, "SELECT * FROM u")
    other.execute("INSERT INTO u (name) VALUES ('ann')")
    with pytest.raises(SerializationError), one.transaction():
        one.execute(INSERT, ["a"])
    assert query(one, "SELECT * FROM k") == []


def test_inner_block_does_not_commit(one: Connection) -> None:
    query(one, "SELECT * FROM k")
    with suppress(KeyError), one.transaction():
        with one.transaction():
            one.execute(INSERT, ["a"])
        raise KeyError
    assert not one.in_transaction
    assert query(one, "SELECT * FROM k") == []


@pytest.mark.parametrize(
    "first", ["INSERT INTO u (name) VALUES ('ann')", "BEGIN", "CREATE TEMP TABLE mine (x)"]
)
def test_block_is_a_savepoint_if_transaction_cannot_be_adopted(
    first: str, one: Connection, other: Connection
) -> None:
    one.execute(first)
    with one.transaction():
        one.execute(INSERT, ["a"])
    assert query(other, "SELECT key FROM k") == []
    one.commit()
    assert query(other, "SELECT key FROM k") == [("a",)]


def test_ping_neither_opens_nor_ends_a_transaction(one: Connection, other: Connection) -> None:
    one.ping()
    assert not one.in_transaction
    one.execute(INSERT, ["a"])
    one.ping()
    one.commit()
    assert query(other, "SELECT key FROM k") == [("a",)]
