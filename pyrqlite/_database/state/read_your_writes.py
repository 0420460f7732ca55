"""Read-your-writes consistency: decide whether a read at the level weak has seen all writes of this process.

At this level, any node answers that takes itself for the leader. Three such nodes may lack a write:

    the node                                     how the driver notices
    a new leader that has not applied it yet     another server has acknowledged the write
    an old leader that does not know of the new  another server has acknowledged the write
    a leader that replays its log after a start  a request has failed, or its clock is behind

The driver then reads at the level linearizable, which confirms the server for later reads. The clock of the
version table alone would not do: the answer to a write does not tell it, and an earlier write of another client may
have moved it further.

Times of requests are by perf_counter(), which is fine enough on all systems to put them in order.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import inf
from time import perf_counter
from typing import Any

from pyrqlite._fork_safety import with_lock

# No node restarts and becomes the leader in this time. So of many reads, only a few ask for the clock.
_RESTART_SECONDS = 0.1

# The identity of a server. None behind a proxy, where each request may reach another one.
Server = Hashable | None


class LastWrites:
    """When this process has last written, by any connection. Other addresses may lead to the same cluster."""

    _lock: Any

    def __init__(self) -> None:
        # The route of the last write, its time, and the time of the last write by another route.
        self._last: tuple[object, float, float] = (None, -inf, -inf)
        with_lock(self)

    def record(self, route: object) -> None:
        """Record that a write has ended just now."""
        with self._lock:
            last_route, at, other_at = self._last
            self._last = (route, perf_counter(), other_at if route == last_route else at)

    def apart_from(self, route: object) -> float:
        """Return the time of the last write that did not take this route."""
        last_route, at, other_at = self._last
        return other_at if route == last_route else at

    @property
    def latest(self) -> float:
        """The time of the last write."""
        return self._last[1]


_last_writes = LastWrites()


@dataclass(slots=True)
class Confirmation:
    """This server had all writes that ended before the time `at`, and at least this clock."""

    server: Server = None
    at: float = -inf
    clock: int = 0


class OwnWrites:
    """Which server of one database is known to have the writes of this process."""

    _lock: Any

    def __init__(self) -> None:
        self._confirmed = Confirmation()
        # When the last request was sent whose answer has shown that the server is not replaying its log.
        self._checked_at = -inf
        with_lock(self)

    @property
    def has_any(self) -> bool:
        """Whether this process has written to any cluster."""
        return _last_writes.latest > -inf

    def confirmation(self) -> Confirmation | None:
        """Return what an answer has to agree with; None if no server is known to have all writes."""
        confirmed = self._confirmed
        elsewhere_at = _last_writes.apart_from((self, confirmed.server))
        return confirmed if confirmed.at > elsewhere_at else None

    def trusted(self, failed_at: float, now: float) -> Confirmation | None:
        """Return the confirmation if a read can skip the clock check, else None.

        The caller must still check that the confirmed server has answered. `failed_at` is when a request last
        failed.
        """
        confirmed = self._confirmed
        if (
            now - self._checked_at < _RESTART_SECONDS
            and failed_at < confirmed.at
            and confirmed.server is not None
            and confirmed.at > _last_writes.apart_from((self, confirmed.server))
        ):
            return confirmed
        return None

    def check(self, confirmed: Confirmation, sent_at: float, clock: int) -> bool:
        """Return whether the clock in an answer has reached the confirmed one."""
        if clock < confirmed.clock:
            return False
        self._checked_at = sent_at
        return True

    def record_unknown_write(self) -> None:
        """Record a write that no known server has acknowledged."""
        _last_writes.record(None)

    def record_write(self, server: Server, sent_at: float, clock: int) -> None:
        """Record that a server has applied a write, and so all earlier ones."""
        if server is None:
            self.record_unknown_write()
            return
        with self._lock:
            _last_writes.record((self, server))
            known = self._confirmed
            if sent_at < known.at:
                server, sent_at = known.server, known.at
            self._confirmed = Confirmation(
                server, sent_at, clock if clock > known.clock else known.clock
            )
            self._checked_at = sent_at

    def confirm(self, server: Server, sent_at: float, clock: int) -> None:
        """Record that a server had applied the complete log when it answered a request."""
        with self._lock:
            known = self._confirmed
            # Without other requests meanwhile, a lower clock is true: a restore has put it back.
            if sent_at <= max(known.at, _last_writes.latest):
                clock = max(clock, known.clock)
            if sent_at < known.at:
                server, sent_at = known.server, known.at
            self._confirmed = Confirmation(server, sent_at, clock)
            self._checked_at = sent_at
