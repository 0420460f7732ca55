"""An extension's function that is not declared deterministic may read any table."""

from collections.abc import Iterator

import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from pyrqlite.events import Call
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query

COUNT = "SELECT eval('SELECT count(*) FROM item')"


@pytest.fixture
def url() -> Iterator[str]:
    extra = pytest.importorskip("apsw.sqlite_extra")
    try:
        path = str(extra.path("eval"))
    except extra.NotAvailable:
        pytest.skip("this apsw lacks the eval extension")

    with EmbeddedServer(None, Options(extensions=True, extensions_path=path)) as server:
        yield server.url


@pytest.fixture
def other(url: str) -> Iterator[Connection]:
    connection = pyrqlite.connect(url, autocommit=True)
    connection.executescript("CREATE TABLE item (name TEXT); CREATE TABLE report (total)")
    yield connection
    connection.close()


@pytest.fixture
def client(url: str, other: Connection) -> Iterator[Connection]:
    connection = pyrqlite.connect(url)
    yield connection
    connection.rollback()
    connection.close()


def test_it_sees_the_transactions_writes(client: Connection) -> None:
    client.execute("INSERT INTO item VALUES ('tea')")

    assert query(client, COUNT) == [("1",)]


def test_its_result_is_validated(client: Connection, other: Connection) -> None:
    [(total,)] = query(client, COUNT)
    other.execute("INSERT INTO item VALUES ('tea')")

    def report() -> None:
        client.execute("INSERT INTO report VALUES (?)", [total])
        client.commit()

    with pytest.raises(SerializationError):
        report()


def test_deterministic_function_needs_no_dry_run(client: Connection, calls: list[Call]) -> None:
    client.execute("INSERT INTO item VALUES ('tea')")

    assert query(client, "SELECT 'tea' REGEXP 't', length(crypto_md5('tea'))") == [(1, 16)]
    assert not any(call.dry_runs for call in calls)
