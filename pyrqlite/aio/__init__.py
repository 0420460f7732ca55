"""The driver for asyncio: what `pyrqlite` has, to be awaited.

    async with pyrqlite.aio.connect("http://localhost:4001") as connection:
        cursor = await connection.execute("SELECT name FROM star")
        rows = await cursor.fetchall()

Statements and fetch methods are awaited, as in psycopg and aiosqlite. Errors, options, adapters and row factories
are shared with `pyrqlite`.
"""

from typing import TYPE_CHECKING

from pyrqlite._fork_safety import fork_barrier as _fork_barrier
from pyrqlite.aio.connection import AsyncConnection, connect, run_transaction
from pyrqlite.aio.cursor import AsyncCursor, AsyncStream

if TYPE_CHECKING:
    from pyrqlite.aio.feed import AsyncFeed

__all__ = [
    "AsyncConnection",
    "AsyncCursor",
    "AsyncFeed",
    "AsyncStream",
    "connect",
    "run_transaction",
]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        if name != "AsyncFeed":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        with _fork_barrier():
            from pyrqlite.aio.feed import AsyncFeed

        return AsyncFeed
