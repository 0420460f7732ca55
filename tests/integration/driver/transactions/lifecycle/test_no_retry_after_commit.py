"""Retry helpers do not rerun a function that has already committed a write."""

from collections.abc import Callable
from contextlib import suppress

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError
from pyrqlite.hooks import Attempts
from tests.support.clients import Connect, as_another_client, query, write_by_queue
from tests.support.io_modes import IOMode

pytestmark = pytest.mark.main

INSERT = "INSERT INTO plain VALUES (1, 1)"


def with_conflict(
    other: Connection, first: Callable[[Connection], object]
) -> Callable[[Connection], None]:
    """Return a function that calls `first`, and has a conflict in its first attempt."""
    other.execute("INSERT INTO t VALUES (1, 0, 'x')")

    def function(connection: Connection) -> None:
        first(connection)
        ((seen,),) = query(connection, "SELECT a FROM t")
        as_another_client(other.execute, "UPDATE t SET a = 10")
        connection.execute("UPDATE t SET a = ?", (seen + 1,))

    return function


@pytest.mark.parametrize("way", ["autocommit", "script", "commit", "helper", "queue"])
def test_write_on_another_connection_prevents_retry(
    way: str, client: Connection, other: Connection, connect: Connect, io_mode: IOMode
) -> None:
    second = connect()
    writes: dict[str, Callable[[Connection], object]] = {
        "autocommit": lambda _: other.execute(INSERT),
        "script": lambda _: other.executescript(INSERT),
        "commit": lambda _: second.execute(INSERT).connection.commit(),
        "helper": lambda _: io_mode.run_transaction(
            second, lambda connection: connection.execute(INSERT)
        ),
        "queue": lambda _: write_by_queue(other, INSERT),
    }
    with pytest.raises(SerializationError) as raised:
        io_mode.run_transaction(client, with_conflict(other, writes[way]))
    assert "not retried" in raised.value.__notes__[0]
    assert query(other, "SELECT count(*) FROM plain") == [(1,)]


def test_reads_and_refused_writes_do_not_count(
    client: Connection, other: Connection, connect: Connect, io_mode: IOMode
) -> None:
    second = connect()

    def first(connection: Connection) -> None:
        query(second, "SELECT * FROM plain")
        second.commit()
        with suppress(IntegrityError):
            other.execute("INSERT INTO t (id) VALUES (1)")

    io_mode.run_transaction(client, with_conflict(other, first))
    assert query(other, "SELECT a FROM t") == [(11,)]


@pytest.mark.parametrize(
    ("sql", "writes"),
    [
        (" (select 1) FOR UPDATE", False),
        ("WITH a AS (SELECT 1) SELECT * FROM a", False),
        ("WITH a AS (DELETE FROM t RETURNING x) SELECT * FROM a", True),
        ("CALL something()", True),
    ],
)
def test_may_write_classifies_statements_for_other_databases(sql: str, writes: bool) -> None:
    assert Attempts.may_write(sql) is writes
