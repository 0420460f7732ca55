"""Clients share one write connection without affecting each other's results."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

import pyrqlite
from rqlite_embedded._api.service import Service
from rqlite_embedded._api.status import NodeIdentity
from rqlite_embedded._store import writer
from rqlite_embedded._store.database import EmbeddedDatabase
from rqlite_embedded._store.execution import BatchError, StatementBatch, run_writes
from rqlite_embedded._store.writer import BUSY, OPEN_TRANSACTION
from rqlite_embedded._wire.body import RequestStatement
from rqlite_embedded.local import Handler
from tests.integration.embedded.api_client import ApiClient, in_process

INSERT = "INSERT INTO t VALUES (?)"
SELECT = "SELECT a FROM t"


@pytest.fixture
def database() -> Iterator[EmbeddedDatabase]:
    with closing(EmbeddedDatabase(None, fk=True)) as database:
        yield database


@pytest.fixture(autouse=True)
def client(database: EmbeddedDatabase) -> ApiClient:
    client = in_process(Handler(Service(database, NodeIdentity())))
    client.execute("CREATE TABLE t (a UNIQUE)")
    return client


def test_rollback_affects_only_its_own_statement(client: ApiClient) -> None:
    reply = client.execute([INSERT, 1], "INSERT OR ROLLBACK INTO t VALUES (1)", [INSERT, 2])
    assert reply.results[1] == {"error": "UNIQUE constraint failed: t.a"}
    assert client.column(SELECT) == [1, 2]


def test_deferred_foreign_keys_are_checked_per_request(client: ApiClient) -> None:
    client.execute("CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)")
    reply = client.execute("INSERT INTO child VALUES (7)", q="transaction")
    assert reply.json == {"results": [], "error": "FOREIGN KEY constraint failed"}
    client.execute("INSERT INTO child VALUES (8)", [INSERT, 8], q="transaction")
    assert client.column("SELECT a FROM child") == [8]


def test_open_transaction_does_not_capture_other_requests(
    client: ApiClient, database: EmbeddedDatabase
) -> None:
    index = database.index
    assert client.execute([INSERT, 1], "BEGIN", [INSERT, 2]).json["error"] == OPEN_TRANSACTION
    assert database.index == index + 1
    client.execute([INSERT, 3])
    assert client.column(SELECT) == [1, 3]


def test_commit_failure_is_reported(client: ApiClient, database: EmbeddedDatabase) -> None:
    """A failing commit hook simulates a full disk. No write may be acknowledged."""
    database.writer.exclusively(lambda session: session.connection.set_commit_hook(lambda: True))
    assert client.execute([INSERT, 1]).results == [{"error": "constraint failed"}]
    assert client.execute([INSERT, 2], q="transaction").json["error"] == "constraint failed"
    assert client.column(SELECT) == []


def test_writer_is_usable_after_an_interrupt(client: ApiClient, database: EmbeddedDatabase) -> None:
    interrupt = Mock(side_effect=KeyboardInterrupt)
    database.writer.exclusively(
        lambda session: session.connection.create_scalar_function("interrupt", interrupt)
    )
    with pytest.raises(KeyboardInterrupt):
        client.execute("PRAGMA foreign_keys=OFF", "BEGIN", [INSERT, 1], "SELECT interrupt()")
    assert client.request([INSERT, 2], "PRAGMA foreign_keys").results[1]["values"] == [[1]]
    assert client.column(SELECT) == [2]


def test_waiting_write_is_dropped_if_its_client_has_left(
    client: ApiClient, database: EmbeddedDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rqlite_embedded._store.writer._LONG_WAIT", -1)
    batch = StatementBatch([RequestStatement(INSERT, (1,))], is_gone=lambda: True)
    with pytest.raises(BatchError, match=BUSY):
        database.writer.write(batch, "execute")
    assert client.column(SELECT) == []


def test_many_clients_at_once(client: ApiClient) -> None:
    client.execute([INSERT, 0])

    def increment(_: int) -> int:
        return int(client.request("UPDATE t SET a = a + 1", SELECT).results[1]["values"][0][0])

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(increment, range(400))) == list(range(1, 401))


def test_disconnect_after_a_write_interrupts_nothing(database: EmbeddedDatabase) -> None:
    gone = threading.Event()
    batch = StatementBatch([RequestStatement(INSERT, (1,))], is_gone=gone.is_set)
    database.writer.write(batch, "execute")
    gone.set()
    database.stop_late()
    assert not database.writer.inspect(lambda session: session.connection.is_interrupted, True)


def test_write_from_a_finalizer_during_a_write_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    errors: list[str | None] = []

    def finalize_and_run(*arguments: Any) -> Any:
        monkeypatch.undo()
        with pytest.raises(pyrqlite.OperationalError) as caught:
            leaked.execute("INSERT INTO t VALUES ('finalizer')")
        errors.append(caught.value.sqlite_errorname)
        return run_writes(*arguments)

    with (
        closing(pyrqlite.connect(":memory:shop", autocommit=True)) as connection,
        closing(pyrqlite.connect(":memory:shop", autocommit=True)) as leaked,
    ):
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES ('first')")

        monkeypatch.setattr(writer, "run_writes", finalize_and_run)
        connection.execute("INSERT INTO t VALUES ('second')")

        assert errors == ["SQLITE_BUSY"]
        assert leaked.execute("SELECT a FROM t").fetchall() == [("first",), ("second",)]
