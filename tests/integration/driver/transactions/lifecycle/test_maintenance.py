"""Maintenance statements such as VACUUM work as in `sqlite3`, even with implicit transactions."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import create_engine

import pyrqlite.sqlite3
from pyrqlite import Connection, NotSupportedError, OperationalError, SerializationError
from tests.support.clients import query
from tests.support.servers import RunningServer

MAINTENANCE = [
    "ANALYZE",
    "REINDEX",
    "PRAGMA optimize",
    "PRAGMA incremental_vacuum(10)",
    "PRAGMA wal_checkpoint(TRUNCATE)",
    "VACUUM",
]


def outcomes(connection: Any, statements: list[str]) -> list[object]:
    found: list[object] = []
    for statement in statements:
        try:
            cursor = connection.execute(statement)
            found.append(cursor.description and cursor.fetchall())
        except sqlite3.OperationalError as error:
            found.append(str(error))
    return found


@pytest.mark.parametrize(
    "statements",
    [
        MAINTENANCE,
        ["SELECT * FROM t", *MAINTENANCE, "SELECT * FROM t"],
        ["BEGIN", "VACUUM"],
        ["SAVEPOINT a", "VACUUM"],
        ["INSERT INTO t(id) VALUES (1)", "ANALYZE", "VACUUM", "COMMIT", "VACUUM"],
        ["PRAGMA query_only = ON", "VACUUM", "ANALYZE"],
    ],
    ids=["first", "after a read", "begun", "savepoint", "after a write", "read only"],
)
def test_as_in_sqlite(statements: list[str], client: Connection) -> None:
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)")
        expected = outcomes(plain, statements)
    # SQLite reports a result with no columns for this PRAGMA.
    assert [outcome or None for outcome in outcomes(client, statements)] == [
        outcome or None for outcome in expected
    ]


def test_analyze_needs_no_commit(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO u(name) VALUES ('a')")
    client.execute("ANALYZE u")
    assert not client.in_transaction
    assert query(other, "SELECT tbl FROM sqlite_stat1") == [("u",)]


@pytest.mark.parametrize("is_changed", [False, True])
def test_earlier_reads_are_still_validated(
    is_changed: bool, client: Connection, other: Connection
) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 5)")
    [(read,)] = query(client, "SELECT a FROM t")
    client.execute("VACUUM")
    client.execute("UPDATE t SET a = ?", [read + 1])
    if is_changed:
        other.execute("UPDATE t SET a = 7")
        with pytest.raises(SerializationError):
            client.commit()
    else:
        client.commit()
    assert query(other, "SELECT a FROM t") == [(7 if is_changed else 6,)]


def test_sqlite3_without_autocommit_is_always_in_a_transaction(server: RunningServer) -> None:
    with (
        closing(pyrqlite.sqlite3.connect(server.url, autocommit=False)) as connection,
        pytest.raises(OperationalError, match="cannot VACUUM from within a transaction"),
    ):
        connection.execute("VACUUM")


def test_no_file_is_written_on_the_nodes(other: Connection) -> None:
    for run in (other.execute, other.executescript):
        with pytest.raises(NotSupportedError, match="backup"):
            run("VACUUM INTO ''")


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_sqlalchemy(scheme: str, server: RunningServer) -> None:
    engine = create_engine(f"{server.url.replace('http', scheme)}/app")
    with engine.begin() as connection:
        for statement in ("SELECT 1", *MAINTENANCE):
            connection.exec_driver_sql(statement)
    engine.dispose()
