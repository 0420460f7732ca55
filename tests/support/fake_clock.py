"""A clock for the driver that the load of the machine cannot move."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyrqlite import _monotonic
from pyrqlite._database.state import read_your_writes
from pyrqlite._transaction.validation import commit

_real_wait = _monotonic.wait
_MAX_UNCHECKED_SECONDS = commit._MAX_UNCHECKED_SECONDS
# All clocks begin here, so what a fixture of a wider scope has cached is never old when a test begins.
_START = time.monotonic()


class FakeClock:
    """It stands still, so each transaction is young, and no cache expires."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self._time, self._patch = _START, patch

    def advance(self, seconds: float) -> None:
        """Let time pass."""
        self._time += seconds

    def be_slow(self) -> None:
        """Make each transaction old at its commit, as if the program thought between any two statements."""
        self._patch.setattr(commit, "_MAX_UNCHECKED_SECONDS", -math.inf)

    def be_fast(self) -> None:
        """Let a transaction be young again until the clock is advanced."""
        self._patch.setattr(commit, "_MAX_UNCHECKED_SECONDS", _MAX_UNCHECKED_SECONDS)

    def pause_lease_renewal(self) -> None:
        """Keep the thread that renews locks from sending requests while this clock is installed."""
        self._patch.setattr(_monotonic, "wait", self._wait)

    def now(self) -> float:
        return self._time

    def _wait(self, event: threading.Event, seconds: float) -> bool:
        while not _real_wait(event, seconds) and _monotonic.wait == self._wait:
            continue
        return event.is_set()


@contextmanager
def installed_clock() -> Iterator[FakeClock]:
    """Give the driver a FakeClock."""
    with pytest.MonkeyPatch.context() as patch:
        clock = FakeClock(patch)
        patch.setattr(_monotonic, "now", clock.now)
        # This age is that of a request, whose times also put it in order with others.
        patch.setattr(read_your_writes, "_RESTART_SECONDS", math.inf)
        yield clock
