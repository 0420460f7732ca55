"""Let concurrent callers share one run of a flow (a generator of I/O steps: see `_transport/sans_io.py`).

When a leader fails, every thread notices it at about the same time. Without this module each of them would search
for the new leader, or send heartbeats, and a cluster in trouble would get those requests once for each thread.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from pyrqlite._fork_safety import with_lock
from pyrqlite._transport.sans_io import (
    Flow,
    Sleep,
)
from pyrqlite.errors import OperationalError

T = TypeVar("T")
_POLL_SECONDS = 0.01


class SingleFlight(Generic[T]):
    """Runs one flow at a time. Threads that ask for it meanwhile wait, and take its result."""

    _lock: Any

    def __init__(self, max_seconds: float, kept: float = 0.0) -> None:
        self._max_seconds = max_seconds  # seconds after which a flow counts as abandoned
        self._kept = (
            kept  # for so many seconds after a flow began, its result serves later callers too
        )
        self._kept_until = -float("inf")
        self._began: float | None = None
        self._finished = 0
        self._result: T | None = None
        with_lock(self)

    @property
    def is_running(self) -> bool:
        began = self._began
        return began is not None and time.monotonic() - began <= self._max_seconds

    def run(self, make: Callable[[], Flow[T]]) -> Flow[T | None]:
        """Return the result of `make()`, or of the flow that is already running; None if the deadline ends the
        wait.
        """
        finished, now = self._finished, time.monotonic()
        if self._kept and now < self._kept_until:
            return self._result
        while not self._start():
            try:
                yield Sleep(_POLL_SECONDS)
            except OperationalError:  # the deadline
                return None
            if self._finished > finished:
                return self._result
        try:
            result = yield from make()
            with self._lock:
                self._result, self._finished = result, self._finished + 1
                self._kept_until = now + self._kept
            return result
        finally:
            self._began = None

    def _start(self) -> bool:
        with self._lock:
            if self.is_running:
                return False
            self._began = time.monotonic()
            return True
