"""Another thread may read a connection's state, or close it, in the middle of any call."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

import pyrqlite
from pyrqlite import Connection, aio, sqlite3
from pyrqlite._transport.sans_io import Request
from tests.support.clients import as_process, query, write_unless_locked
from tests.support.interrupts import switches
from tests.support.meter import count_requests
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


@pytest.mark.usefixtures("fake_clock")
def test_close_during_a_lock_request_leaves_no_ticket(
    server: RunningServer, observer: Connection
) -> None:
    observer.executescript("BEGIN IMMEDIATE")
    observer.commit()

    def close_before_the_lock(request: Request) -> None:
        if request.path == "/db/request":
            connection.close()

    with closing(sqlite3.connect(server.url)) as neighbour:  # it keeps the sockets open
        connection = sqlite3.connect(server.url)
        count_requests(connection).before = close_before_the_lock
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            connection.execute(INSERT)

        assert query(neighbour, "SELECT * FROM _pyrqlite_tickets") == []


@pytest.mark.own_process
def test_close_leaves_all_rows_or_none_and_commit_says_which(
    server: RunningServer, observer: Connection
) -> None:
    opened: list[Connection] = []
    outcomes: list[bool] = []

    def begin() -> None:
        observer.execute("DELETE FROM job")
        opened.append(pyrqlite.connect(server.url, autocommit=True))
        opened[-1].execute("CREATE TEMP TABLE note (text)")
        opened[-1].execute("BEGIN")
        opened[-1].execute("INSERT INTO note VALUES ('a')")
        opened[-1].execute(INSERT)

    def finish() -> None:
        try:
            opened[-1].execute(INSERT)
            opened[-1].commit()
        except pyrqlite.Error:
            outcomes.append(False)
        else:
            outcomes.append(True)

    for _ in switches(finish, lambda: opened[-1].close(), begin):
        expected = 2 if outcomes[-1] else 0
        assert query(observer, "SELECT count(*) FROM job") == [(expected,)]
    opened[-1].close()


def test_block_does_not_look_committed_after_another_threads_close(
    server: RunningServer, observer: Connection
) -> None:
    connection = sqlite3.connect(server.url)

    def write_in_block() -> None:
        with connection, ThreadPoolExecutor(1) as supervisor:
            connection.execute(INSERT)
            supervisor.submit(connection.close).result()

    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        write_in_block()
    assert query(observer, "SELECT count(*) FROM job") == [(1,)]


def test_commit_ends_normally_after_another_tasks_close(
    server: RunningServer, observer: Connection
) -> None:
    async def close_during_commit() -> None:
        # Use another process's options, so that no other connection keeps the sockets open.
        connection = await aio.connect(server.url, **as_process(1))
        await connection.execute(INSERT)

        commit = asyncio.create_task(connection.commit())
        await asyncio.sleep(0)  # the commit sends its request
        await connection.close()
        await commit

    asyncio.run(close_during_commit())
    assert query(observer, "SELECT count(*) FROM job") == [(2,)]
