"""Applications can derive a statement's row count from `total_changes`, as Tortoise ORM does."""

import operator
import sqlite3 as standard
from contextlib import closing
from functools import partial
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._transaction.transaction import Transaction
from tests.support.clients import write_by_queue
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

AUDIT = "CREATE TRIGGER audit AFTER UPDATE ON sale BEGIN INSERT INTO log VALUES (new.price); END"
TO_VIRTUAL_TABLE = "INSERT INTO search VALUES ('Eve')"


def increase(sql: str, connection: Any) -> Any:
    connection.isolation_level = None
    before = connection.total_changes
    cursor = connection.execute(sql)
    rows = cursor.fetchall()
    return connection.total_changes - before, cursor.rowcount, rows, connection.in_transaction


def test_triggers_outside_of_transactions(compare: Compare) -> None:
    compare(lambda connection: connection.execute(AUDIT))
    assert compare(partial(increase, "UPDATE sale SET price = 1")) == (6, 3, [], False)
    compare(partial(increase, "UPDATE sale SET price = 2 WHERE number = 2 RETURNING day"))
    assert compare(partial(increase, "UPDATE sale SET price = -1"))[0] == "IntegrityError"
    assert compare(partial(increase, "UPDATE sale SET price = 3 WHERE number = 2"))[0] == 2
    compare(lambda connection: connection.execute("SELECT * FROM log"))


def test_a_conflict_is_retried_without_affecting_the_count(
    connection: sqlite3.Connection, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def commit_late(transaction: Transaction) -> Any:
        monkeypatch.undo()
        with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
            # A queued write ignores the lock.
            write_by_queue(other, "DELETE FROM sale WHERE number = 2")
        return transaction._commit()

    connection.execute(AUDIT)
    monkeypatch.setattr(Transaction, "_commit", commit_late)
    assert increase("UPDATE sale SET price = 1", connection) == (4, 2, [], False)


def test_an_incomplete_count_raises_when_used(connection: sqlite3.Connection) -> None:
    before = connection.total_changes
    connection.execute(TO_VIRTUAL_TABLE)
    after = connection.total_changes
    assert increase("DELETE FROM log", connection)[0] == 3
    assert after < connection.total_changes == connection.total_changes
    uses: list[Any] = [int, str, bool, "{}".format, partial(operator.eq, 0)]
    for use in (*uses, partial(operator.sub, before), lambda value: value - before):
        with pytest.raises(sqlite3.NotSupportedError, match="total_changes"):
            use(after)
    with pytest.raises(sqlite3.NotSupportedError, match="total_changes"):
        connection.execute("SELECT total_changes()")


def create_votes(connection: Any, deferral: str = "") -> None:
    connection.execute("PRAGMA foreign_keys = ON")
    connection.executescript(
        f"""
        CREATE TABLE IF NOT EXISTS post (id TEXT PRIMARY KEY);
        CREATE TABLE vote (post TEXT REFERENCES post ON DELETE CASCADE {deferral});
        """
    )


def test_rebuilding_a_child_table_keeps_the_count(fk_server: str) -> None:
    steps = [
        "INSERT INTO post VALUES ('6f1e')",
        "INSERT INTO vote VALUES ('6f1e'), ('6f1e')",
        "BEGIN",
        "CREATE TABLE new_vote (post TEXT NOT NULL REFERENCES post ON DELETE CASCADE)",
        "INSERT INTO new_vote SELECT * FROM vote",
        "DROP TABLE vote",
        "ALTER TABLE new_vote RENAME TO vote",
        "COMMIT",
        "DROP TABLE vote",
    ]

    def counts(connection: Any) -> list[Any]:
        with closing(connection):
            create_votes(connection)
            seen = []
            for sql in steps:
                connection.execute(sql)
                seen.append(connection.execute("SELECT changes(), total_changes()").fetchone())
            return seen

    expected = counts(standard.connect(":memory:", isolation_level=None))
    assert counts(sqlite3.connect(fk_server, isolation_level=None)) == expected


def test_dropping_orphans_makes_the_count_unknown(fk_server: str) -> None:
    """SQLite counts the rows of a dropped child table while a deferred key is violated."""
    defer = "PRAGMA defer_foreign_keys = ON"
    for deferral, start, is_script in (
        ("DEFERRABLE INITIALLY DEFERRED", [], False),
        ("", [defer], False),
        ("", [defer, "BEGIN"], False),
        ("", ["BEGIN", defer], False),
        ("", ["BEGIN", defer], True),
    ):
        steps = [*start, "INSERT INTO vote VALUES ('none')", "DROP TABLE vote", "COMMIT"]
        with closing(sqlite3.connect(fk_server)) as connection:
            create_votes(connection, deferral)
            if is_script:
                connection.executescript(";".join(steps))
            else:
                for sql in steps:
                    connection.execute(sql)

            with pytest.raises(sqlite3.NotSupportedError, match="total_changes"):
                int(connection.total_changes)
