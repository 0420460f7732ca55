"""The change feed for synchronous connections."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from pyrqlite._feed.change_stream import Change
from pyrqlite._feed.feed_base import BaseFeed
from pyrqlite._runner import run

if TYPE_CHECKING:
    from typing import Self

    from pyrqlite._base.connection_base import BaseConnection

__all__ = ["Change", "Feed"]


class Feed(BaseFeed):
    """An iterator of `Change` objects, returned by `Connection.changes`.

    Iteration can continue after an `OperationalError`. Used as a context manager, the feed is
    closed on exit.
    """

    def __init__(
        self,
        connection: BaseConnection[Any],
        after: str | None,
        tables: Iterable[str] | None,
        follow: bool,
    ) -> None:
        super().__init__(after, tables, follow)
        self._connection = connection

        session = connection._session
        run(self._begin(session), session.cluster.transport.send)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        change = self._take()
        if change is None:
            change = self.poll(None)
        if change is None:
            raise StopIteration
        return change

    def poll(self, timeout: float | None) -> Change | None:
        """Wait for the next change.

        Args:
            timeout: The maximum wait in seconds. Pass 0 to check the leader without waiting, or
                None to wait indefinitely. The connection's `timeout` still applies to each request.

        Returns:
            The next change, or None if the wait timed out or the feed is closed. When None is
            returned, `position` is up to date and safe to save.

        Raises:
            ~pyrqlite.PositionLostError: The feed cannot continue without missing changes.
            ~pyrqlite.ProgrammingError: `timeout` is negative.
            ~pyrqlite.OperationalError: The cluster did not respond. You can poll again.
        """
        for delay in self._delays(timeout):
            session = self._connection._session
            run(self._read(session, delay), session.cluster.transport.send)
        return self._take()

    def close(self) -> None:
        """Close the feed from any thread. A thread waiting for a change stops within a second."""
        self._is_closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
