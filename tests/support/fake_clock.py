"""A clock for the driver that the load of the machine cannot move."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from pyrqlite import _monotonic

_real_wait = _monotonic.wait


class FakeClock:
    """It stands still, so each transaction is young, and no lock is held for long."""

    def __init__(self) -> None:
        self._time = _monotonic.now()
        self._step = 0.0
        self.is_installed = False

    def advance(self, seconds: float) -> None:
        """Let time pass."""
        self._time += seconds

    def be_slow(self) -> None:
        """Let 50 ms pass at each look, as if the program thought between any two statements."""
        self._step = 0.05

    def be_fast(self) -> None:
        """Stand still again."""
        self._step = 0.0

    def now(self) -> float:
        self._time += self._step
        return self._time

    def wait(self, event: threading.Event, seconds: float) -> bool:
        """Background threads rest until the real clock is back."""
        while not _real_wait(event, seconds) and self.is_installed:
            continue
        return event.is_set()


@contextmanager
def installed_clock() -> Iterator[FakeClock]:
    """Give the driver a FakeClock."""
    clock = FakeClock()
    with (
        mock.patch.object(_monotonic, "now", clock.now),
        mock.patch.object(_monotonic, "wait", clock.wait),
        # This age is that of a request, whose times also put it in order with others.
        mock.patch("pyrqlite._database.state.read_your_writes._RESTART_SECONDS", math.inf),
    ):
        clock.is_installed = True
        try:
            yield clock
        finally:
            clock.is_installed = False
