"""Cancelling a task or blocking the event loop does not cause errors in other tasks."""

import asyncio
import time

import pytest

from pyrqlite import aio
from tests.integration.aio.cancelling import COUNT, both, cancelling, previous_outcome, stored_rows


@both
@pytest.mark.parametrize("has_ended", [False, True])
def test_cancelled_write(url: str, exactly_once: bool, has_ended: bool) -> None:
    async def main() -> None:
        async with aio.connect(url, autocommit=True, exactly_once=exactly_once) as connection:
            for _ in range(2):
                await connection.execute(COUNT)
            with cancelling(connection, 0, behind=True), pytest.raises(asyncio.CancelledError):
                await (
                    asyncio.ensure_future(connection.execute(COUNT))
                    if has_ended
                    else connection.execute(COUNT)
                )
            await asyncio.ensure_future(connection.execute("INSERT INTO t VALUES (2, 2)"))
            assert (await previous_outcome(connection) is None) == has_ended
        assert await stored_rows(url) == [(1, 3), (2, 2)]

    asyncio.run(main())


def test_blocked_loop(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def block() -> None:
        real = time.monotonic
        monkeypatch.setattr(time, "monotonic", lambda: real() + 6)

    async def main() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            assert await previous_outcome(connection) is None
            await asyncio.gather(*[connection.execute(f"SELECT {n}") for n in range(5)], block())

    asyncio.run(main())
