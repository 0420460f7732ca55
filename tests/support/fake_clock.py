"""A manually advanced driver clock that makes tests independent of machine load, and wrong clocks."""

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyrqlite._database.state import read_your_writes
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._runtime import cache_clock
from pyrqlite._transaction.validation import commit

_real_wait = cache_clock.wait
_MAX_UNCHECKED_SECONDS = commit._MAX_UNCHECKED_SECONDS
# Every clock starts at the same time, so that data cached by wider-scoped fixtures has not expired
# when a test begins.
_START = time.monotonic()
YEAR = 365 * 86_400


class FakeClock:
    """A frozen clock. Transactions do not age and caches do not expire until it is advanced."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self._time, self._patch = _START, patch

    def advance(self, seconds: float) -> None:
        """Move the clock forward."""
        self._time += seconds

    def be_slow(self) -> None:
        """Treat every transaction as old enough to need revalidation at commit."""
        self._patch.setattr(commit, "_MAX_UNCHECKED_SECONDS", -math.inf)

    def be_fast(self) -> None:
        """Undo `be_slow`."""
        self._patch.setattr(commit, "_MAX_UNCHECKED_SECONDS", _MAX_UNCHECKED_SECONDS)

    def pause_lease_renewal(self) -> None:
        """Stop the lease renewal thread from sending requests while this clock is installed."""
        self._patch.setattr(cache_clock, "wait", self._wait)

    def now(self) -> float:
        return self._time

    def _wait(self, event: threading.Event, seconds: float) -> bool:
        while not _real_wait(event, seconds) and cache_clock.wait == self._wait:
            continue
        return event.is_set()


@contextmanager
def installed_clock() -> Iterator[FakeClock]:
    """Replace the driver's clock with a `FakeClock` for the duration of the block."""
    with pytest.MonkeyPatch.context() as patch:
        clock = FakeClock(patch)
        patch.setattr(cache_clock, "now", clock.now)
        # Request timestamps use the real clock, because they also order requests. Disable the age
        # limit that depends on them.
        patch.setattr(read_your_writes, "_RESTART_SECONDS", math.inf)
        yield clock


@contextmanager
def clock_ahead(seconds: int) -> Iterator[None]:
    """Shift the time of day for Python. The servers' SQLite keeps the real time."""
    time_ns = time.time_ns
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: time_ns() + seconds * 10**9)
        patch.setattr(time, "time", lambda: time_ns() / 1e9 + seconds)
        yield


def date_versions(seconds: float) -> str:
    """Return SQL with the effect of a write from a fast clock that did not know the leader's time."""
    future = round((time.time() + seconds) * 1e6)
    return f"UPDATE {VERSIONS} SET n = {future} WHERE name IN ('', 'watermark')"
