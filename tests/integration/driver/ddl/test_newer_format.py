"""The driver reads a database whose system tables have a newer format, but does not write to it."""

from collections.abc import Callable

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.support.clients import Connect, query
from tests.support.meter import count_requests

pytestmark = pytest.mark.main

INSERT = "INSERT INTO plain VALUES (1, 2)"
UPGRADE = "CREATE TABLE _pyrqlite_format_4 (unused)"


def write_in_transaction(connection: Connection) -> None:
    with connection.transaction():
        connection.execute(INSERT)


def write_under_lock(connection: Connection) -> None:
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute(INSERT)


WRITES: dict[str, Callable[[Connection], object]] = {
    "autocommit": lambda connection: connection.execute(INSERT),
    "script": lambda connection: connection.executescript(f"{INSERT}; {INSERT}"),
    "transaction": write_in_transaction,
    "lock": write_under_lock,
    "queued": lambda connection: connection.execute(INSERT, queue=True, wait=True),
    "ddl": lambda connection: connection.execute("DROP TABLE plain"),
    "ddl script": lambda connection: connection.executescript("CREATE TABLE a (x); DROP TABLE a"),
    "pragma": lambda connection: connection.execute("PRAGMA user_version = 7"),
}


@pytest.mark.parametrize("write", WRITES)
def test_new_client_only_reads(write: str, other: Connection, connect: Connect) -> None:
    other.execute(UPGRADE)
    client = connect(autocommit=True, process=1)
    with pytest.raises(NotSupportedError, match=r"newer format.*upgrade pyrqlite"):
        WRITES[write](client)
    assert query(client, "SELECT * FROM plain") == []


@pytest.mark.parametrize("write", sorted(WRITES.keys() - {"queued", "ddl"}))
def test_running_client_stops_writing(write: str, other: Connection, connect: Connect) -> None:
    client = connect(autocommit=True, process=1)
    WRITES[write](client)
    client.execute("DELETE FROM plain")
    other.execute(UPGRADE)
    with pytest.raises(NotSupportedError, match="newer format"):
        WRITES[write](client)
    assert query(client, "SELECT * FROM plain") == []


def test_open_transaction_cannot_commit(client: Connection, connect: Connect) -> None:
    client.execute(INSERT)
    connect(autocommit=True, process=1).execute(UPGRADE)
    with pytest.raises(NotSupportedError, match="newer format"):
        client.commit()


def test_current_format_costs_no_request(other: Connection) -> None:
    other.execute("CREATE TABLE _pyrqlite_format_2 (unused)")
    other.execute(INSERT)
    sent = count_requests(other)
    other.execute(INSERT)
    assert sent.paths == ["/db/execute"]
