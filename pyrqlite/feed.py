"""The feed of changes, for blocking connections."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from pyrqlite._feed.change_stream import Change
from pyrqlite._feed.feed_base import BaseFeed
from pyrqlite._runner import run

if TYPE_CHECKING:
    from typing import Self

    from pyrqlite._connection_base import BaseConnection

__all__ = ["Change", "Feed"]


class Feed(BaseFeed):
    """The iterator that `Connection.changes` returns. After an OperationalError you may go on with it."""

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
        if (change := self._take() or self.poll(None)) is None:
            raise StopIteration
        return change

    def poll(self, timeout: float | None) -> Change | None:
        """Return the next change; None if none comes within `timeout` seconds, or if the feed is `closed`.

        After None, `position` is up to date and safe to save. With 0 it asks the leader, but does not wait for
        a change; with None it waits without a limit. The connection's own `timeout` limits each request.
        """
        for delay in self._delays(timeout):
            session = self._connection._session
            run(self._read(session, delay), session.cluster.transport.send)
        return self._take()

    def close(self) -> None:
        """End the iteration. Any thread may call it; one that waits for a change notices it within a second."""
        self._is_closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
