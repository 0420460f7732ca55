"""A commit that waits for a lock survives `close()`, but keeps no lock in a paused event loop."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, aio
from pyrqlite._transport.sans_io import Request
from tests.support.clients import as_process, query, write_unless_locked
from tests.support.meter import count_requests
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer
from tests.support.waiting import PROCESSES, keep

pytestmark = pytest.mark.main

INSERT = "INSERT INTO payment VALUES (?)"
PAYMENTS = "SELECT reference FROM payment ORDER BY 1"
TICKETS = "SELECT * FROM _pyrqlite_tickets"


@pytest.fixture
def holder(server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True, **as_process(0))) as connection:
        connection.execute("CREATE TABLE payment (reference TEXT PRIMARY KEY) WITHOUT ROWID")
        yield connection


def wait_for_ticket(connection: Connection | aio.AsyncConnection) -> None:
    session = connection._session
    tickets = session.database.locks.tickets
    wait_until(
        lambda: any(ticket.is_alive is session.is_alive for ticket in tickets()), what="a ticket"
    )


async def close_waiting_commit(connection: aio.AsyncConnection) -> asyncio.Task[None]:
    commit = asyncio.create_task(connection.commit())
    await asyncio.to_thread(wait_for_ticket, connection)
    await connection.close()
    return commit


@PROCESSES
def test_thread(server: RunningServer, holder: Connection, process: int) -> None:
    connection = pyrqlite.connect(server.url, **as_process(process))
    connection.execute(INSERT, ["a"])
    holder.execute("BEGIN IMMEDIATE")

    with ThreadPoolExecutor(1) as pool:
        commit = pool.submit(connection.commit)
        wait_for_ticket(connection)
        connection.close()
        holder.execute("COMMIT")
        commit.result()

    assert query(holder, PAYMENTS) == [("a",)]
    assert query(holder, TICKETS) == []


@PROCESSES
def test_tasks(server: RunningServer, holder: Connection, process: int) -> None:
    async def main() -> None:
        await asyncio.to_thread(holder.execute, "BEGIN IMMEDIATE")
        commits = []
        for reference in "abc":
            connection = await aio.connect(server.url, **as_process(process))
            await connection.execute(INSERT, [reference])
            commits.append(await close_waiting_commit(connection))

        holder.execute("COMMIT")
        await asyncio.gather(*commits)

    asyncio.run(main())
    assert query(holder, PAYMENTS) == [("a",), ("b",), ("c",)]
    assert query(holder, TICKETS) == []


@pytest.mark.usefixtures("fake_clock")
def test_commit_in_flight_keeps_its_lock(server: RunningServer, holder: Connection) -> None:
    connection = pyrqlite.connect(server.url, **as_process(0))
    connection.execute("BEGIN IMMEDIATE")
    assert query(connection, PAYMENTS) == []
    connection.execute(INSERT, ["a"])
    holder.execute("PRAGMA busy_timeout = 0")

    def close_and_compete(request: Request) -> None:
        if b"INTO payment" in (request.body or b"") and not connection.closed:
            connection.close()  # as a supervising thread would
            with pytest.raises(pyrqlite.OperationalError, match="locked"):
                holder.execute("BEGIN IMMEDIATE")

    count_requests(connection).before = close_and_compete
    connection.commit()

    assert connection.closed
    assert query(holder, PAYMENTS) == [("a",)]
    assert query(holder, TICKETS) == []


@pytest.mark.every_case
@pytest.mark.parametrize("has_lock", [False, True], ids=["waiter", "holder"])
def test_paused_loop(server: RunningServer, holder: Connection, has_lock: bool) -> None:
    async def start() -> asyncio.Task[None]:
        connection = await aio.connect(server.url, **as_process(0))
        if not has_lock:
            await connection.execute(INSERT, ["a"])
            await asyncio.to_thread(holder.execute, "BEGIN IMMEDIATE")
            return await close_waiting_commit(connection)

        await connection.execute("BEGIN IMMEDIATE")
        await connection.execute(INSERT, ["a"])
        commit = asyncio.create_task(connection.commit())
        await asyncio.sleep(0)  # the commit begins
        await connection.close()
        return commit

    with asyncio.Runner() as runner:
        commit = runner.run(start())
        holder.rollback()

        keep(holder)
        assert not holder._session.database.locks.tickets()
        assert write_unless_locked(holder, "INSERT INTO payment VALUES ('b')")

        runner.get_loop().run_until_complete(commit)

    assert query(holder, PAYMENTS) == [("a",), ("b",)]
    assert query(holder, TICKETS) == []
