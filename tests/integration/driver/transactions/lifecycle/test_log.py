"""The statement log and the transaction status."""

from contextlib import suppress

import pytest

from pyrqlite import Connection, IntegrityError, OperationalError, SerializationError
from pyrqlite._transaction.log.log_entries import LoggedSavepoint, LoggedStatement, Write
from pyrqlite._transaction.log.read_set import Dependency
from pyrqlite._transaction.transaction import Status, Transaction
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.sqlite_oracle import Database

io_mode = sync_only  # these tests do not depend on the I/O mode

ITEM = "CREATE TABLE item (id INTEGER PRIMARY KEY, stock CHECK (stock >= 0), note TEXT)"


def fill(connection: Connection, count: int) -> None:
    connection.execute(ITEM)
    connection.executemany("INSERT INTO item VALUES (?, 0, '')", [(key,) for key in range(count)])


def transaction_of(connection: Connection) -> Transaction:
    transaction = connection._transaction
    assert transaction is not None
    return transaction


def test_a_large_result_is_compared(client: Connection, other: Connection) -> None:
    fill(other, 21_000)
    query(client, "SELECT id, stock FROM item")
    other.execute("UPDATE item SET note = 'not read' WHERE id = 1")
    client.execute("UPDATE item SET stock = 1 WHERE id = 2")
    client.commit()

    query(client, "SELECT id, stock FROM item")
    other.execute("UPDATE item SET stock = 5 WHERE id = 1")
    client.execute("UPDATE item SET stock = 1 WHERE id = 1")
    with pytest.raises(SerializationError):
        client.commit()


def test_endless_reads_are_bounded_and_still_validated(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._transaction.log.statement_log._MAX_READ_ONLY_ENTRIES", 4)
    fill(other, 20)
    for key in range(20):
        query(client, "SELECT stock FROM item WHERE id = ?", key)
        log = transaction_of(client).log
        assert max(len(log.entries), len(log.read_set.entries(Dependency.OBSERVED))) <= 5
        assert client.in_transaction
    other.execute("UPDATE item SET stock = 5 WHERE id = 0")
    client.execute("UPDATE item SET stock = 1 WHERE id = 19")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("without_sandbox")
def test_statement_log_replays_with_same_results(client: Connection, other: Connection) -> None:
    fill(other, 0)
    program = [
        "INSERT INTO item (stock) VALUES (1)",
        "SAVEPOINT 'a b'",
        "UPDATE item SET stock = 2.5",
        "SELECT * FROM item",
        "ROLLBACK TO 'a b'",
        "RELEASE 'a b'",
        "SELECT * FROM item",
        "DELETE FROM item WHERE stock > 2",
        "UPDATE item SET stock = -1",
    ]
    for sql in program:
        with suppress(IntegrityError):
            client.execute(sql)
    *entries, failed = transaction_of(client).log.entries
    sqlite = Database(ITEM)
    assert len(entries) == len(program) - 1
    for entry in entries:
        if isinstance(entry, LoggedSavepoint):
            sqlite.result(entry.sql)
            continue
        results = list(map(sqlite.result, entry.wire_statements))
        if isinstance(entry, Write):
            [(count,)] = sqlite.fetch("SELECT changes()")
            assert entry.rowcount == count
        else:
            entry.compare(results)
    assert isinstance(failed, LoggedStatement)
    assert failed.seal().matches([("CHECK constraint failed: stock >= 0",)])


def test_a_failed_transaction_stays_failed_and_has_no_lock(
    client: Connection, other: Connection
) -> None:
    fill(other, 0)
    client.execute("")
    transaction = transaction_of(client)
    statuses = [transaction.status]
    client.lock("stock")
    client.execute("SAVEPOINT s")
    client.execute("INSERT INTO item VALUES (1, 1, '')")
    statuses.append(transaction.status)
    other.execute("INSERT INTO item VALUES (1, 2, '')")
    with pytest.raises(SerializationError):
        client.execute("SELECT * FROM item")
    assert not transaction.lock.is_taken
    client.execute("ROLLBACK TO s")
    with pytest.raises(OperationalError, match="has to be rolled back"):
        client.execute("SELECT 1")
    statuses.append(transaction.status)
    client.rollback()
    assert [*statuses, transaction.status] == [
        Status.EMPTY,
        Status.ACTIVE,
        Status.FAILED,
        Status.ENDED,
    ]
