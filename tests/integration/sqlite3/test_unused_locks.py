"""A statement that changes and claims nothing leaves neither a lock nor a snapshot."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from pyrqlite import sqlite3
from tests.support.clients import write_unless_locked
from tests.support.servers import RunningServer

WRITE = "INSERT INTO job (title) VALUES ('new')"


@pytest.fixture
def rival(server: RunningServer) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(server.url, timeout=0, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE job (id INTEGER PRIMARY KEY, title)")
        yield connection


@pytest.mark.parametrize(
    "invalid",
    ["ALTER TABLE job ADD title", "ALTER TABLE job ADD code UNIQUE", "DELETE FROM missing"],
)
@pytest.mark.parametrize("earlier", ["", "SELECT * FROM job", WRITE])
def test_invalid_statement_takes_no_lock(
    server: RunningServer, rival: sqlite3.Connection, earlier: str, invalid: str
) -> None:
    with closing(sqlite3.connect(server.url, autocommit=False)) as connection:
        connection.execute(earlier)
        with pytest.raises(sqlite3.OperationalError):
            connection.execute(invalid)

        assert connection.in_transaction
        assert write_unless_locked(rival, WRITE) == (earlier != WRITE)
        connection.rollback()


def test_invalid_statement_takes_no_snapshot(
    server: RunningServer, rival: sqlite3.Connection
) -> None:
    with closing(sqlite3.connect(server.url, autocommit=False)) as connection, connection:
        with pytest.raises(sqlite3.OperationalError):
            connection.execute("ALTER TABLE job ADD title")

        rival.execute("ALTER TABLE job ADD owner")
        connection.execute("INSERT INTO job VALUES (1, 'new', 'ann')")

    assert rival.execute("SELECT owner FROM job").fetchall() == [("ann",)]


def test_reads_after_an_empty_claim_do_not_conflict(
    server: RunningServer, rival: sqlite3.Connection
) -> None:
    with closing(sqlite3.connect(server.url)) as worker, worker:
        assert worker.execute("SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED").fetchall() == []
        worker.execute("SELECT * FROM job").fetchall()

        rival.execute(WRITE)
        assert worker.execute("DELETE FROM job").rowcount == 1
