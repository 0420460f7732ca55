"""The change feed for `async for`. Its logic is in `_feed`; this module only awaits the reads."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._feed.change_stream import Change
from pyrqlite._feed.feed_base import BaseFeed
from pyrqlite._transport.sans_io import Flow

if TYPE_CHECKING:
    from typing import Self

    from pyrqlite._connection_base import BaseConnection

__all__ = ["AsyncFeed"]


class AsyncFeed(BaseFeed):
    """The iterator that `AsyncConnection.changes` returns. If a wait is cancelled, no change is lost."""

    def __init__(
        self,
        connection: BaseConnection[Any],
        run: Callable[[EngineSession, Flow[None]], Awaitable[None]],
        after: str | None,
        tables: Iterable[str] | None,
        follow: bool,
    ) -> None:
        super().__init__(after, tables, follow)
        self._connection, self._run = connection, run

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        if (change := self._take() or await self.poll(None)) is None:
            raise StopAsyncIteration
        return change

    async def poll(self, timeout: float | None) -> Change | None:
        """Return the next change; None if none comes within `timeout` seconds, or if the feed is `closed`.

        After None, `position` is up to date and safe to save. With 0 it asks the leader, but does not wait for
        a change; with None it waits without a limit. The connection's own `timeout` limits each request.
        """
        for delay in self._delays(timeout):
            session = self._connection._session
            await self._run(session, self._read(session, delay))
        return self._take()

    async def aclose(self) -> None:
        """End the iteration. A task that waits for a change notices it within a second."""
        self._is_closed = True

    async def __aenter__(self) -> Self:
        session = self._connection._session
        await self._run(session, self._begin(session))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
