"""Reads from a replica in an event loop."""

import asyncio

import pytest

from pyrqlite import aio
from tests.support.replica_sites import Site


def test_a_loop_of_reads_can_be_cancelled(site: Site) -> None:
    async def read(connection: aio.AsyncConnection, seconds: float | None) -> None:
        async with asyncio.timeout(seconds):
            for _ in range(200):
                await connection.execute("SELECT id FROM t WHERE id = 1")

    async def main() -> None:
        async with aio.connect(site.url, replica=site.path, autocommit=True) as connection:
            await read(connection, None)
            with pytest.raises(TimeoutError):
                await read(connection, 0)
            await read(connection, None)

    site.warm()
    asyncio.run(main())
