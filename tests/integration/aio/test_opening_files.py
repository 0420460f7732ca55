"""Opening a `file:` database waits for a process, and must not stop the event loop."""

import asyncio
import threading

import pytest

from pyrqlite import aio
from pyrqlite._transport.embedded import EmbeddedTransport


@pytest.mark.every_case
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_other_tasks_run_while_a_file_opens(tmp_path, monkeypatch, is_cancelled) -> None:
    has_begun = threading.Event()
    may_open = threading.Event()
    is_closed = threading.Event()
    open_file = EmbeddedTransport._open
    close_file = EmbeddedTransport.close_file

    def open_later(transport):
        has_begun.set()
        assert may_open.wait(30), "the loop is blocked"
        return open_file(transport)

    def close(transport):
        close_file(transport)
        is_closed.set()

    monkeypatch.setattr(EmbeddedTransport, "_open", open_later)
    monkeypatch.setattr(EmbeddedTransport, "close_file", close)

    async def use_file():
        async with aio.connect(f"file:{tmp_path / 'app.db'}") as connection:
            cursor = await connection.execute("SELECT 1")
            return await cursor.fetchall()

    async def main():
        task = asyncio.create_task(use_file())
        await asyncio.to_thread(has_begun.wait)
        if is_cancelled:
            task.cancel()
            await asyncio.wait([task])

        may_open.set()
        assert await asyncio.to_thread(is_closed.wait, 30)
        await asyncio.wait([task])
        return "cancelled" if task.cancelled() else task.result()

    assert asyncio.run(main()) == ("cancelled" if is_cancelled else [(1,)])
