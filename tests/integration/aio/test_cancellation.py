"""After cancellation at any await, the reported outcome matches the stored data."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any

import pytest
import tenacity

from pyrqlite import OutcomeUnknownError, aio
from pyrqlite._transport.sans_io import Request, Response, ResponseLost
from pyrqlite.aio import AsyncConnection
from pyrqlite.node import Node
from tests.integration.aio.cancelling import (
    ALL,
    COUNT,
    Rows,
    both,
    cancelling,
    previous_outcome,
    stored_rows,
)

BEFORE: Rows = [(1, 0)]


@dataclass(frozen=True)
class Work:
    """A workload, and the rows that the table contains after it completes."""

    name: str
    run: Callable[[AsyncConnection], Awaitable[object]]
    after: Rows
    autocommit: bool = True


async def _transaction(connection: AsyncConnection) -> None:
    async with connection.transaction():
        (n,) = await (await connection.execute("SELECT n FROM t WHERE id = 1")).fetchone()
        await connection.execute("SELECT n + 0 FROM t")  # an expression costs one more request
        await connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
        async with connection.transaction():
            await connection.execute("INSERT INTO t (n) VALUES (7)")


async def _pipeline(connection: AsyncConnection) -> None:
    async with connection, connection.pipeline():
        await connection.execute(COUNT)
        await connection.execute("INSERT INTO t (n) VALUES (0)")


WORKS = (
    Work("transaction", _transaction, [(1, 1), (2, 7)], autocommit=False),
    Work("pipeline", _pipeline, [(1, 1), (2, 0)], autocommit=False),
    Work("statement", lambda c: c.execute(COUNT), [(1, 1)]),
    Work("returning", lambda c: c.execute(f"{COUNT} RETURNING n"), [(1, 1)]),
    Work(
        "rows",
        lambda c: c.executemany("INSERT INTO t (n) VALUES (?)", [(7,), (8,)]),
        [(1, 0), (2, 7), (3, 8)],
    ),
    Work(
        "script",
        lambda c: c.executescript(f"{COUNT}; INSERT INTO t (n) VALUES (9)"),
        [(1, 1), (2, 9)],
    ),
)
works = pytest.mark.parametrize("work", WORKS, ids=lambda work: work.name)


async def renumbered_rows(url: str) -> Rows:
    """Return the rows with consecutive keys. Keys reserved by earlier attempts leave gaps."""
    return [(key, n) for key, (_, n) in enumerate(await stored_rows(url), 1)]


async def reset(url: str) -> None:
    async with aio.connect(url, autocommit=True) as other:
        await other.executescript("DELETE FROM t WHERE id > 1; UPDATE t SET n = 0")


async def judge(
    connection: AsyncConnection, work: Work, url: str, exactly_once: bool, cancelled: bool
) -> None:
    """Check the reported outcome against the stored data, and that the connection still works."""
    assert not connection.in_transaction
    reported = await previous_outcome(connection)
    assert await previous_outcome(connection) is None, "the outcome is reported only once"
    found = await renumbered_rows(url)
    if not cancelled:
        assert (reported, found) == (None, work.after)
    elif reported is None:
        assert found == BEFORE
    elif exactly_once:
        assert (reported.applied, found) == (True, work.after)
    else:
        assert found in (BEFORE, work.after)
        assert "may have been applied" in str(reported)
    await connection.rollback()
    await reset(url)
    await work.run(connection)
    assert await renumbered_rows(url) == work.after
    await reset(url)


@pytest.mark.slow
@both
@pytest.mark.parametrize("behind", [False, True], ids=["before", "behind"])
@works
def test_cancellation_at_each_request(
    work: Work, behind: bool, exactly_once: bool, url: str
) -> None:
    """Cancel each request in turn, either before it is sent or after its response arrives."""

    async def attempt(number: int, warm: bool) -> bool:
        connection = await aio.connect(url, autocommit=work.autocommit, exactly_once=exactly_once)
        if warm:  # create the system tables and cache the schema
            await work.run(connection)
            await reset(url)
        cancelled = False
        with cancelling(connection, number, behind) as happened:
            try:
                await work.run(connection)
            except asyncio.CancelledError:
                cancelled = True
        assert cancelled is happened.is_set()
        await judge(connection, work, url, exactly_once, cancelled)
        await connection.close()
        return cancelled

    async def main(warm: bool) -> int:
        number = 0
        while await attempt(number, warm):
            number += 1
        return number

    for warm in (False, True):
        assert asyncio.run(main(warm)) >= 1


@pytest.mark.slow
@both
@pytest.mark.parametrize("work", [WORKS[0], WORKS[2]], ids=lambda work: work.name)
def test_cancellation_at_each_loop_iteration(work: Work, exactly_once: bool, url: str) -> None:
    """Cancel after more and more loop iterations: while connecting, sending, waiting or reading."""

    async def attempt(iterations: int) -> bool:
        connection = await aio.connect(url, autocommit=work.autocommit, exactly_once=exactly_once)

        async def expire(timeout: asyncio.Timeout) -> None:
            for _ in range(iterations):
                await asyncio.sleep(0)
            timeout.reschedule(0)

        cancelled = False
        try:
            async with asyncio.timeout(None) as timeout:
                expiring = asyncio.ensure_future(expire(timeout))
                await work.run(connection)
                expiring.cancel()
        except TimeoutError:
            cancelled = True
        assert timeout.expired() is cancelled
        await judge(connection, work, url, exactly_once, cancelled)
        await connection.close()
        return cancelled

    async def main() -> int:
        # The first iterations each make progress. Later ones mostly wait, so take larger steps.
        iterations = count = 0
        while True:
            if await attempt(iterations):
                count += 1
            elif iterations >= 30:  # any attempt can end early if the server has the CPU to itself
                return count
            iterations += 1 + iterations // 8

    assert asyncio.run(main()) > 5


def test_cancelled_statement_in_transaction_has_no_effect(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url) as connection:
            await connection.execute("INSERT INTO t VALUES (2, 2)")
            for sql in ("SELECT * FROM t", "INSERT INTO t VALUES (3, 3)", "DELETE FROM t"):
                for behind in (False, True):
                    with cancelling(connection, 0, behind), pytest.raises(asyncio.CancelledError):
                        await connection.execute(sql)
            assert await (await connection.execute(ALL)).fetchall() == [(1, 0), (2, 2)]
        assert await stored_rows(url) == [(1, 0), (2, 2)]

    asyncio.run(main())


def test_cancelled_block_is_rolled_back(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url) as connection:

            async def work() -> None:
                async with asyncio.timeout(None) as timeout, connection.transaction():
                    await connection.execute(COUNT)
                    timeout.reschedule(0)
                    await asyncio.Event().wait()

            with pytest.raises(asyncio.TimeoutError):
                await work()
            assert not connection.in_transaction
            assert await previous_outcome(connection) is None
        assert await stored_rows(url) == BEFORE

    asyncio.run(main())


@pytest.mark.usefixtures("fake_clock")
def test_commit_reports_earlier_unknown_outcome(url: str) -> None:
    async def main() -> None:
        connection = await aio.connect(url)
        await connection.execute(COUNT)
        with cancelling(connection, 0, True), pytest.raises(asyncio.CancelledError):
            await connection.commit()
        connection._rollback_nowait()  # like the end of a block; rollback() would discard the outcome
        with pytest.raises(OutcomeUnknownError, match="was interrupted"):
            await connection.commit()
        await connection.commit()
        await connection.close()

    asyncio.run(main())


@pytest.mark.parametrize("applied", [(True, False), (False, True)])
def test_each_cancelled_task_learns_its_outcome(applied: tuple[bool, bool], url: str) -> None:
    async def main() -> None:
        connection = await aio.connect(url, autocommit=True, exactly_once=True)
        for _ in range(2):  # warm up, so that the next requests are the writes
            await connection.execute(COUNT)
        transport: Any = connection._transport
        inner, both, left = transport.send, asyncio.Event(), list(applied)

        async def send(node: Node, request: Request) -> Response:
            is_applied = left.pop(0)
            if not left:
                both.set()
            await both.wait()
            if is_applied:
                await inner(node, request)
            raise asyncio.CancelledError

        transport.send = send

        async def write() -> bool:
            with pytest.raises(asyncio.CancelledError):
                await connection.execute(COUNT)
            transport.send = inner
            reported = await previous_outcome(connection)
            return reported is not None and reported.applied

        assert list(await asyncio.gather(write(), write())) == list(applied)
        assert await stored_rows(url) == [(1, 3)]
        await connection.close()

    asyncio.run(main())


def test_outcome_resolution_can_be_cancelled(url: str) -> None:
    async def main() -> None:
        connection = await aio.connect(url, autocommit=True, exactly_once=True)
        for _ in range(2):  # warm up, so that the next request is the write
            await connection.execute(COUNT)
        for behind in (True, False, True):
            with cancelling(connection, 0, behind), pytest.raises(asyncio.CancelledError):
                await connection.execute(COUNT)
        reported = await previous_outcome(connection)
        assert reported is not None
        assert reported.applied
        assert await stored_rows(url) == [(1, 3)]
        await connection.close()

    asyncio.run(main())


@pytest.mark.usefixtures("fake_clock")
def test_cancellation_after_a_lost_response_reports_the_write(url: str) -> None:
    """The task is cancelled while it waits to resend the write, so no request is in flight."""

    def cancel_during_backoff(state: tenacity.RetryCallState) -> float:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        return 60.0

    async def main() -> None:
        policy = tenacity.Retrying(wait=cancel_during_backoff)
        connection = await aio.connect(url, autocommit=True)
        connection._session.cluster.once = policy
        for _ in range(2):  # warm up, so that the next request is the write
            await connection.execute(COUNT)

        transport: Any = connection._transport
        inner = transport.send

        async def lose_response(node: Node, request: Request) -> Response:
            transport.send = inner
            await inner(node, request)
            raise ResponseLost("connection reset")

        async def write() -> None:
            transport.send = lose_response
            with pytest.raises(asyncio.CancelledError):
                await connection.execute(COUNT)

            with pytest.raises(OutcomeUnknownError) as reported:
                await connection.execute(COUNT)
            assert reported.value.applied

        await asyncio.create_task(write())
        assert await stored_rows(url) == [(1, 3)]
        await connection.close()

    asyncio.run(main())


def test_timeouts_and_task_groups(url: str) -> None:
    has_written = asyncio.Event()

    async def forever(connection: AsyncConnection, after_write: Callable[[], None]) -> None:
        async with connection.transaction():
            await connection.execute(COUNT)
            after_write()
            while True:
                await connection.execute("SELECT * FROM t")
                await connection.execute(COUNT)

    async def fail() -> None:
        await has_written.wait()
        raise ZeroDivisionError

    async def together(*works: Coroutine[Any, Any, None]) -> None:
        async with asyncio.TaskGroup() as group:
            for work in works:
                group.create_task(work)

    async def main() -> None:
        async with aio.connect(url) as connection:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as timeout:
                    await forever(connection, lambda: timeout.reschedule(0))
            assert not connection.in_transaction
            with pytest.raises(Exception, match="unhandled errors in a TaskGroup"):
                await together(forever(connection, has_written.set), fail())
            assert not connection.in_transaction
            await connection.execute(COUNT)
        assert await stored_rows(url) == [(1, 1)]

    asyncio.run(main())
