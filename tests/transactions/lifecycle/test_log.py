"""The statement log and the transaction status."""

from __future__ import annotations

from contextlib import suppress

import pytest

from pyrqlite import Connection, IntegrityError, OperationalError, SerializationError
from pyrqlite._transaction.log.log_entries import LoggedSavepoint, LoggedStatement, Write
from pyrqlite._transaction.log.read_set import Dependency
from pyrqlite._transaction.transaction import Status, Transaction
from tests.support.io_modes import sync_only
from tests.transactions.clients import query
from tests.unit.plan.plain_sqlite import Database

io_mode = sync_only  # these tests do not depend on the I/O mode

ITEM = "CREATE TABLE item (id INTEGER PRIMARY KEY, stock CHECK (stock >= 0), note TEXT)"


def fill(connection: Connection, count: int) -> None:
    connection.execute(ITEM)
    connection.executemany("INSERT INTO item VALUES (?, 0, '')", [(key,) for key in range(count)])


def transaction_of(connection: Connection) -> Transaction:
    transaction = connection._transaction
    assert transaction is not None
    return transaction


def test_a_large_result_is_compared(one: Connection, other: Connection) -> None:
    fill(other, 21_000)
    query(one, "SELECT id, stock FROM item")
    other.execute("UPDATE item SET note = 'not read' WHERE id = 1")
    one.execute("UPDATE item SET stock = 1 WHERE id = 2")
    one.commit()

    query(one, "SELECT id, stock FROM item")
    other.execute("UPDATE item SET stock = 5 WHERE id = 1")
    one.execute("UPDATE item SET stock = 1 WHERE id = 1")
    with pytest.raises(SerializationError):
        one.commit()


def test_endless_reads_are_bounded_and_still_validated(
    one: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._transaction.log.statement_log._MAX_READ_ONLY_ENTRIES", 4)
    fill(other, 20)
    for key in range(20):
        query(one, "SELECT stock FROM item WHERE id = ?", key)
        log = transaction_of(one).log
        assert max(len(log.entries), len(log.read_set.entries(Dependency.OBSERVED))) <= 5
        assert one.in_transaction
    other.execute("UPDATE item SET stock = 5 WHERE id = 0")
    one.execute("UPDATE item SET stock = 1 WHERE id = 19")
    with pytest.raises(SerializationError):
        one.commit()


@pytest.mark.usefixtures("without_sandbox")
def test_statement_log_replays_with_same_results(one: Connection, other: Connection) -> None:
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
            one.execute(sql)
    *entries, failed = transaction_of(one).log.entries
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
    one: Connection, other: Connection
) -> None:
    fill(other, 0)
    one.execute("")
    transaction = transaction_of(one)
    statuses = [transaction.status]
    one.lock("stock")
    one.execute("SAVEPOINT s")
    one.execute("INSERT INTO item VALUES (1, 1, '')")
    statuses.append(transaction.status)
    other.execute("INSERT INTO item VALUES (1, 2, '')")
    with pytest.raises(SerializationError):
        one.execute("SELECT * FROM item")
    assert not transaction.lock.is_taken
    one.execute("ROLLBACK TO s")
    with pytest.raises(OperationalError, match="has to be rolled back"):
        one.execute("SELECT 1")
    statuses.append(transaction.status)
    one.rollback()
    assert [*statuses, transaction.status] == [
        Status.EMPTY,
        Status.ACTIVE,
        Status.FAILED,
        Status.ENDED,
    ]
