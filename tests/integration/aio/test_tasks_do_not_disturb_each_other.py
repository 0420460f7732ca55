"""Stress tests with many tasks, random cancellations and blocking clients on the same cluster."""

import asyncio
import gc
import os
import random
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import OutcomeUnknownError, SerializationError, aio
from pyrqlite._transport.event_loop import MAX_CONNECTIONS
from pyrqlite.aio import AsyncConnection
from tests.integration.aio.cancelling import stored_rows
from tests.support.rqlited import wait_until

pytestmark = pytest.mark.slow

DESCRIPTORS = Path("/proc/self/fd")


def open_sockets() -> int:
    found = 0
    for name in os.listdir(DESCRIPTORS):
        with suppress(FileNotFoundError):
            found += os.readlink(DESCRIPTORS / name).startswith("socket:")
    return found


async def transfer(connection: AsyncConnection, giver: int, taker: int) -> None:
    """Transfer 1 by read-modify-write."""
    for number, change in ((giver, -1), (taker, 1)):
        (n,) = await (
            await connection.execute("SELECT n FROM t WHERE id = ?", (number,))
        ).fetchone()
        await connection.execute("UPDATE t SET n = ? WHERE id = ?", (n + change, number))


async def fill(url: str, count: int) -> None:
    async with aio.connect(url, autocommit=True) as connection:
        rows = [(number, 0) for number in range(2, count + 1)]
        await connection.executemany("INSERT INTO t VALUES (?, ?)", rows)


def test_many_cancellations(url: str) -> None:
    """Each client can determine which of its writes were applied, and the total never changes."""
    accounts, clients, rounds = 12, 8, 15
    outcomes = {"done": 0, "cancelled": 0, "found": 0}

    async def client(seed: int) -> None:
        chance = random.Random(seed)
        connection = await aio.connect(url, autocommit=True, exactly_once=True)
        own = seed + 100
        await connection.execute("INSERT INTO t VALUES (?, 0)", (own,))
        certain, span = 0, 0.02
        for _ in range(rounds):
            began = time.monotonic()
            giver, taker = chance.sample(range(1, accounts + 1), 2)
            try:
                async with asyncio.timeout(chance.uniform(0, 2 * span)):
                    await one_round(connection, own, giver, taker)
            except SerializationError:
                continue
            except TimeoutError:
                outcomes["cancelled"] += 1
                span *= 1.5  # let some rounds finish on slow machines too
                try:
                    await connection.execute("SELECT 1")
                except OutcomeUnknownError as error:
                    outcomes["found"] += 1
                    certain += error.applied
            else:
                outcomes["done"] += 1
                certain += 1
                span = time.monotonic() - began
        async with connection:
            found = await (
                await connection.execute("SELECT n FROM t WHERE id = ?", (own,))
            ).fetchone()
        assert found == (certain,)
        await connection.close()

    async def one_round(connection: AsyncConnection, own: int, giver: int, taker: int) -> None:
        async with connection.transaction():
            await transfer(connection, giver, taker)
            await connection.execute("UPDATE t SET n = n + 1 WHERE id = ?", (own,))

    async def main() -> None:
        await fill(url, accounts)
        await asyncio.gather(*[client(seed) for seed in range(clients)])
        rows = dict(await stored_rows(url))
        assert sum(n for key, n in rows.items() if key <= accounts) == 0

    asyncio.run(main())
    assert outcomes["cancelled"]
    assert outcomes["done"]


@pytest.mark.parametrize("tasks", [500])
def test_many_tasks(tasks: int, url: str) -> None:
    """Each task has its own connection. They share a bounded number of sockets and leak none."""

    async def work(number: int) -> int:
        async with aio.connect(url, autocommit=True) as connection:
            await connection.execute("INSERT INTO t VALUES (?, ?)", (number, number))
            cursor = await connection.execute("SELECT n FROM t WHERE id = ?", (number,))
            socket_counts.append(open_sockets())
            return int((await cursor.fetchone())[0])

    async def main() -> None:
        async with aio.connect(url):
            numbers = range(10, 10 + tasks)
            assert await asyncio.gather(*map(work, numbers)) == list(numbers)

    socket_counts: list[int] = []
    gc.collect()
    before = open_sockets()
    asyncio.run(main())
    gc.collect()
    # The embedded server runs in this process, so each connection counts twice.
    assert max(socket_counts) - before < 2 * MAX_CONNECTIONS + 50
    wait_until(lambda: open_sockets() - before < 10, what="the sockets are closed")


def test_both_io_modes_at_once(url: str) -> None:
    """Tasks and threads move money between the same accounts."""
    accounts = 4

    def thread(number: int) -> None:
        def move(connection: pyrqlite.Connection) -> None:
            for account, change in ((number % accounts + 1, -1), ((number + 1) % accounts + 1, 1)):
                sql = "SELECT n FROM t WHERE id = ?"
                (n,) = connection.execute(sql, (account,)).fetchone()
                connection.execute("UPDATE t SET n = ? WHERE id = ?", (n + change, account))

        connection = pyrqlite.connect(url)
        for _ in range(5):
            pyrqlite.run_transaction(connection, move)
        connection.close()

    async def task(number: int) -> None:
        async with aio.connect(url) as connection:
            for _ in range(5):
                await aio.run_transaction(
                    connection,
                    lambda c: transfer(c, number % accounts + 1, (number + 1) % accounts + 1),
                )

    async def main() -> None:
        await fill(url, accounts)
        loop = asyncio.get_running_loop()
        with ThreadPoolExecutor(3) as pool:
            threads = [loop.run_in_executor(pool, thread, number) for number in range(3)]
            await asyncio.gather(*threads, *[task(number) for number in range(4)])
        assert sum(n for _, n in await stored_rows(url)) == 0

    asyncio.run(main())


def test_any_exception_rolls_back_nested_blocks(url: str) -> None:
    class Own(BaseException):
        """Not an Exception subclass, like SystemExit."""

    async def main() -> None:
        connection = await aio.connect(url)

        async def fail(error: BaseException) -> None:
            async with connection.transaction():
                await connection.execute("UPDATE t SET n = n + 1")
                async with connection.transaction():
                    await connection.execute("UPDATE t SET n = n + 1")
                    raise error

        for error in (ValueError(), Own(), asyncio.CancelledError(), GeneratorExit()):
            with pytest.raises(type(error)):
                await fail(error)
            assert not connection.in_transaction
        await connection.execute("INSERT INTO t VALUES (2, 2)")
        await connection.commit()
        await connection.close()
        assert await stored_rows(url) == [(1, 0), (2, 2)]

    asyncio.run(main())


def test_loop_shutdown_leaves_no_partial_transaction(url: str) -> None:
    """`asyncio.run()` cancels the remaining tasks, and no transaction is partially applied."""
    has_committed = asyncio.Event()

    async def forever(number: int) -> None:
        async with aio.connect(url) as connection:
            while True:
                await connection.execute("UPDATE t SET n = n + 1 WHERE id = 1")
                await connection.execute("INSERT INTO t (n) VALUES (1)")
                try:
                    await connection.commit()
                except SerializationError:
                    continue
                has_committed.set()

    async def main() -> None:
        background.extend(asyncio.ensure_future(forever(number)) for number in range(4))
        await asyncio.wait_for(has_committed.wait(), 60)

    background: list[Any] = []
    asyncio.run(main())
    assert all(task.cancelled() for task in background)
    rows = dict(asyncio.run(stored_rows(url)))
    assert rows[1] == len(rows) - 1


def test_same_connection_in_many_tasks(url: str) -> None:
    """In autocommit mode all tasks succeed. In a transaction, all but the first get an error."""

    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:

            async def ask(number: int) -> Any:
                return await (await connection.execute("SELECT ?", (number,))).fetchone()

            async def query_all() -> list[Any]:
                return await asyncio.gather(*map(ask, range(50)), return_exceptions=True)

            assert await query_all() == [(number,) for number in range(50)]
            async with connection.transaction():
                results = await query_all()
                assert results[0] == (0,)
                assert all(isinstance(result, pyrqlite.ProgrammingError) for result in results[1:])
            running = asyncio.ensure_future(query_all())
            while not connection._running:
                await asyncio.sleep(0)
            with pytest.raises(pyrqlite.ProgrammingError, match="another task is using"):
                await connection.transaction().__aenter__()
            assert await running == [(number,) for number in range(50)]
            async with connection.transaction():
                assert await ask(7) == (7,)

    asyncio.run(main())


def test_block_exit_fails_while_another_task_uses_it(url: str) -> None:
    """The commit fails, the block is rolled back, and later statements run outside it."""

    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:

            async def block() -> None:
                async with connection.transaction():
                    await connection.execute("INSERT INTO t VALUES (2, 2)")
                    insert = connection.execute("INSERT INTO t VALUES (3, 3)")
                    others.append(asyncio.ensure_future(insert))
                    await asyncio.sleep(0)

            with pytest.raises(pyrqlite.ProgrammingError, match="another task is using"):
                await block()
            assert not connection.in_transaction
            with pytest.raises(pyrqlite.OperationalError, match="has no effect"):
                await others[0]
            await connection.execute("INSERT INTO t VALUES (4, 4)")
        assert await stored_rows(url) == [(1, 0), (4, 4)]

    others: list[asyncio.Future[Any]] = []
    asyncio.run(main())


def test_async_generator_shutdown_rolls_back_its_block(url: str) -> None:
    async def counted(connection: AsyncConnection) -> AsyncIterator[int]:
        async with connection.transaction(), connection.transaction(), connection.pipeline():
            for number in range(5):
                await connection.execute("INSERT INTO t VALUES (?, 0)", (number + 2,))
                yield number

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        connection = await aio.connect(url)
        generator = counted(connection)
        assert [await anext(generator) for _ in range(2)] == [0, 1]
        await loop.shutdown_asyncgens()
        assert not connection.in_transaction
        await connection.close()

    errors: list[Any] = []
    asyncio.run(main())
    assert errors == []


def test_statement_fails_if_its_transaction_ends_meanwhile(url: str) -> None:
    """The statement raises an error instead of reporting success."""

    async def main() -> None:
        connection = await aio.connect(url)
        ends: list[Any] = [connection.rollback, lambda: setattr(connection, "autocommit", True)]
        for end in ends:
            statement = asyncio.ensure_future(connection.execute("INSERT INTO t VALUES (2, 2)"))
            await asyncio.sleep(0)
            ended = end()
            if ended is not None:
                await ended
            with pytest.raises(pyrqlite.OperationalError, match="has no effect"):
                await statement
        await connection.close()

    asyncio.run(main())
