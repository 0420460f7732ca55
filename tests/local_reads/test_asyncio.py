"""Reads from a local file in an event loop."""

from __future__ import annotations

import asyncio

import pytest

from pyrqlite import aio
from tests.support.rqlited import RqlitedNode


def test_a_loop_of_reads_can_be_cancelled(rqlited_node: RqlitedNode, path: str) -> None:
    async def read(connection: aio.AsyncConnection, seconds: float | None) -> None:
        async with asyncio.timeout(seconds):
            for _ in range(200):
                await connection.execute("SELECT id FROM t WHERE id = 1")

    async def main() -> None:
        async with aio.connect(rqlited_node.url, local=path, autocommit=True) as connection:
            await connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
            await read(connection, None)
            with pytest.raises(TimeoutError):
                await read(connection, 0)
            await read(connection, None)

    asyncio.run(main())
