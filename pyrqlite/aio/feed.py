"""The change feed for asyncio connections. The logic lives in `_feed`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._feed.change_stream import Change
from pyrqlite._feed.feed_base import BaseFeed
from pyrqlite._transport.sans_io import Flow

if TYPE_CHECKING:
    from typing import Self

    from pyrqlite._base.connection_base import BaseConnection

__all__ = ["AsyncFeed"]


class AsyncFeed(BaseFeed):
    """An asynchronous iterator of `Change` objects, returned by `AsyncConnection.changes`.

    Cancelling a wait does not lose any changes.
    """

    def __init__(
        self,
        connection: BaseConnection[Any],
        run: Callable[[EngineSession, Flow[None]], Awaitable[None]],
        after: str | None,
        tables: Iterable[str] | None,
        follow: bool,
    ) -> None:
        super().__init__(after, tables, follow)
        self._connection = connection
        self._run = run

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        change = self._take()
        if change is None:
            change = await self.poll(None)
        if change is None:
            raise StopAsyncIteration
        return change

    async def poll(self, timeout: float | None) -> Change | None:
        """Wait for the next change.

        See `pyrqlite.Feed.poll` for the argument, result and exceptions.
        """
        for delay in self._delays(timeout):
            session = self._connection._session
            await self._run(session, self._read(session, delay))
        return self._take()

    async def aclose(self) -> None:
        """Close the feed. A task waiting for a change stops within a second."""
        self._is_closed = True

    async def __aenter__(self) -> Self:
        session = self._connection._session
        await self._run(session, self._begin(session))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
