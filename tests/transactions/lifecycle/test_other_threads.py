"""Another thread may read a connection's state, or close it, in the middle of any call."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress

import pytest

import pyrqlite
from pyrqlite import Connection, sqlite3
from tests.support.clients import query, write_unless_locked
from tests.support.interrupts import switches
from tests.support.servers import RunningServer

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.UncommittedWarning")
INSERT = "INSERT INTO job (state) VALUES ('new')"
READERS: dict[str, Callable[[Connection], object]] = {
    "in_transaction": lambda connection: connection.in_transaction,
    "repr": repr,
}


@pytest.fixture
def observer(server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True, lock_timeout=0)) as connection:
        connection.execute("CREATE TABLE job (id INTEGER PRIMARY KEY, state, views DEFAULT 0)")
        connection.execute(INSERT)
        yield connection


@pytest.mark.parametrize("reader", READERS)
def test_reading_the_state_loses_no_new_transaction(
    server: RunningServer, observer: Connection, reader: str
) -> None:
    with closing(sqlite3.connect(server.url)) as shared:

        def end_a_transaction() -> None:
            shared.execute("BEGIN")
            shared.commit()

        rows = 1
        for _ in switches(
            lambda: READERS[reader](shared), lambda: shared.execute(INSERT), end_a_transaction
        ):
            shared.commit()
            rows += 1
            assert query(observer, "SELECT count(*) FROM job") == [(rows,)]


@pytest.mark.parametrize("reader", READERS)
def test_state_can_be_read_while_the_transaction_ends(
    server: RunningServer, observer: Connection, reader: str
) -> None:
    with closing(sqlite3.connect(server.url)) as shared:
        for _ in switches(
            lambda: READERS[reader](shared), shared.commit, lambda: shared.execute(INSERT)
        ):
            assert not shared.in_transaction
        shared.rollback()


@pytest.mark.own_process
def test_close_shows_no_uncommitted_row(server: RunningServer, observer: Connection) -> None:
    opened: list[Connection] = []

    def begin() -> None:
        opened.append(pyrqlite.connect(server.url))
        opened[-1].execute("UPDATE job SET state = 'draft' WHERE id = 1")

    def update() -> None:
        with suppress(pyrqlite.Error):
            opened[-1].execute("UPDATE job SET state = 'uncommitted' WHERE id = 1")

    with closing(pyrqlite.connect(server.url)) as other:
        for _ in switches(update, lambda: opened[-1].close(), begin):
            other.execute("UPDATE job SET views = views + 1 WHERE id = 1")
            assert query(other, "SELECT state FROM job WHERE id = 1") == [("new",)]
            other.rollback()
    opened[-1].close()


@pytest.mark.usefixtures("fake_clock")
def test_closed_connection_keeps_no_lock(server: RunningServer, observer: Connection) -> None:
    connection = sqlite3.connect(server.url)

    def slow_rows() -> Iterator[list[str]]:
        connection.close()  # as a supervising thread would
        yield ["late"]

    with suppress(sqlite3.Error):
        connection.executemany("INSERT INTO job (state) VALUES (?)", slow_rows())

    assert write_unless_locked(observer, INSERT)
    assert query(observer, "SELECT * FROM job WHERE state = 'late'") == []
