"""The rollback of a transaction block never undoes the successful write of an unrelated task."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from pyrqlite import OperationalError, ProgrammingError, aio
from pyrqlite.aio import AsyncConnection
from tests.integration.aio.cancelling import stored_rows
from tests.support.fake_clock import FakeClock
from tests.support.proxy import Proxy

INSERT = "INSERT INTO t VALUES (?, 0)"
REFUSED = "another task is using"
CALLS: list[Callable[[AsyncConnection], Awaitable[object]]] = [
    lambda connection: connection.execute(INSERT, [9]),
    lambda connection: connection.executemany(INSERT, [[9]]),
    lambda connection: connection.executescript("DELETE FROM t"),
    lambda connection: connection.execute("SELECT * FROM t"),
    lambda connection: connection.commit(),
    lambda connection: connection.rollback(),
    lambda connection: connection.set_autocommit(False),
    lambda connection: connection.transaction().__aenter__(),
    lambda connection: connection.pipeline().__aenter__(),
]


async def paused_block(connection: AsyncConnection, resume: asyncio.Event) -> asyncio.Task[None]:
    """Return a task that has inserted row 2 in a block, and inserts row 3 after `resume`."""
    paused = asyncio.Event()

    async def block() -> None:
        async with connection.transaction():
            await connection.execute(INSERT, [2])
            paused.set()
            await resume.wait()
            await connection.execute(INSERT, [3])

    task = asyncio.create_task(block())
    await paused.wait()
    return task


def test_other_task_is_refused(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            task = await paused_block(connection, resume := asyncio.Event())
            for call in CALLS:
                with pytest.raises(ProgrammingError, match=REFUSED):
                    await call(connection)
            with pytest.raises(LookupError):
                async with connection:
                    raise LookupError
            resume.set()
            await task
            await connection.execute(INSERT, [4])
        assert await stored_rows(url) == [(1, 0), (2, 0), (3, 0), (4, 0)]

    asyncio.run(main())


def test_block_cannot_begin_during_a_statement(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            write = asyncio.create_task(connection.execute(INSERT, [2]))
            await asyncio.sleep(0)
            with pytest.raises(ProgrammingError, match=REFUSED):
                await connection.transaction().__aenter__()
            await write
            assert await stored_rows(url) == [(1, 0), (2, 0)]

    asyncio.run(main())


def test_child_task_joins(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            async with connection.transaction():
                await asyncio.create_task(connection.execute(INSERT, [2]))
                assert await stored_rows(url) == [(1, 0)]
            assert await stored_rows(url) == [(1, 0), (2, 0)]

    asyncio.run(main())


def test_savepoint_of_a_child_task(url: str) -> None:
    """The parent cannot write into it, and the child cannot continue after the parent's rollback."""

    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            with suppress(LookupError):
                async with connection.transaction():
                    child = await paused_block(connection, resume := asyncio.Event())
                    with pytest.raises(ProgrammingError, match=REFUSED):
                        await connection.execute(INSERT, [9])
                    raise LookupError
            async with connection.transaction(), connection.transaction():
                await connection.execute(INSERT, [4])
                resume.set()
                with pytest.raises(OperationalError, match="wait for child tasks"):
                    await child
        assert await stored_rows(url) == [(1, 0), (4, 0)]

    asyncio.run(main())


def test_block_left_open_by_a_fixture_is_shared(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            block = connection.transaction()
            await asyncio.create_task(block.__aenter__())
            await connection.execute(INSERT, [2])
            await asyncio.create_task(block.__aexit__(LookupError, LookupError(), None))
        assert await stored_rows(url) == [(1, 0)]

    asyncio.run(main())


def test_block_left_open_by_a_failed_task_is_not_shared(url: str) -> None:
    async def main(error: type[BaseException]) -> None:
        async with aio.connect(url, autocommit=True) as connection:
            block = connection.transaction()

            async def fail() -> None:
                await block.__aenter__()
                raise error

            await asyncio.gather(fail(), return_exceptions=True)
            with pytest.raises(ProgrammingError, match=REFUSED):
                await connection.execute(INSERT, [2])
            await block.__aexit__(error, error(), None)

    asyncio.run(main(LookupError))
    asyncio.run(main(asyncio.CancelledError))


def test_plain_begin_is_shared(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            write = asyncio.create_task(insert_later(connection, begun := asyncio.Event()))
            await connection.execute("BEGIN")
            begun.set()
            await write
            await connection.rollback()
        assert await stored_rows(url) == [(1, 0)]

    async def insert_later(connection: AsyncConnection, begun: asyncio.Event) -> None:
        await begun.wait()
        await connection.execute(INSERT, [2])

    asyncio.run(main())


def test_cancelled_block_does_not_wait_for_the_server(url: str, fake_clock: FakeClock) -> None:
    async def main(proxy: Proxy) -> None:
        async with aio.connect(proxy.url, autocommit=True) as connection:
            with pytest.raises(asyncio.CancelledError):  # noqa: PT012
                async with connection.transaction():
                    await connection.lock("report")
                    sent = len(proxy.seen)
                    raise asyncio.CancelledError

            assert len(proxy.seen) == sent

    with Proxy(url) as proxy:
        asyncio.run(main(proxy))
