"""The buffering and polling that the blocking feed and the asyncio feed share.

Changes are read in batches and returned one by one. The feed's position moves only past returned changes, so that
a program which saves it skips none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from pyrqlite._database.state.transaction_mode import Mode
from pyrqlite._engine.cluster_switch import on_one_cluster
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._feed.change_stream import Change, FeedReader
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite.errors import ProgrammingError

# Seconds between two requests at the end of the log. They grow while nothing changes.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.25


class BaseFeed:
    """The changes that were read but not returned yet, and the reader of more."""

    def __init__(self, after: str | None, tables: Iterable[str] | None, follow: bool) -> None:
        names = None if tables is None else [tables] if isinstance(tables, str) else [*tables]
        if names == []:
            raise ProgrammingError("`tables` is empty: name some, or pass None for all")
        self._reader = FeedReader(after, names)
        self._follows = follow
        self._changes: deque[Change] = deque()
        self._position = after
        self._pause = 0.0
        self._is_closed = self._has_ended = False

    @property
    def position(self) -> str | None:
        """The position after the changes that were returned so far; None before a new feed has begun.

        It also moves on while only other tables change, so it is newer than that of the last change.
        """
        return self._position

    def _take(self) -> Change | None:
        """Return the next change if it was read already."""
        if self._is_closed or not self._changes:
            return None
        change = self._changes.popleft()
        self._position = change.position
        self._catch_up()
        return change

    def _catch_up(self) -> None:
        if not self._changes and self._reader.position is not None:
            self._position = self._reader.position.text()

    @property
    def _may_have_more(self) -> bool:
        return not (self._is_closed or self._has_ended)

    def _read(self, shared: EngineSession) -> Flow[None]:
        """Wait if the last read has reached the end. Then read once, outside of the connection's transaction."""
        if self._pause:
            yield Sleep(self._pause)
        session = EngineSession(
            shared.database, shared.cluster, shared.options, shared.state, Mode(autocommit=True)
        )
        changes, is_end = yield from on_one_cluster(session, self._reader.read(session))
        self._changes += changes
        self._catch_up()
        self._has_ended = is_end and not self._follows
        longer = _FIRST_PAUSE if changes else max(2 * self._pause, _FIRST_PAUSE)
        self._pause = min(longer, _LONGEST_PAUSE) if is_end else 0.0
