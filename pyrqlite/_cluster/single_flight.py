"""Let concurrent callers share a single run of a flow (see `_transport/sans_io.py`).

When a leader fails, all threads notice at about the same time. Without deduplication, each thread
would send its own leader probes and heartbeats to a cluster that is already in trouble.
"""

import time
from collections.abc import Callable
from typing import Any

from pyrqlite._runtime.fork_safety import with_lock
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite.errors import OperationalError

_POLL_SECONDS = 0.01


class SingleFlight[T]:
    """Runs one flow at a time. Concurrent callers wait for it and share its result."""

    _lock: Any

    def __init__(self, max_seconds: float, kept: float = 0.0) -> None:
        self._max_seconds = max_seconds  # seconds after which a flow counts as abandoned
        self._kept = kept  # seconds to cache a result, from the start of its flow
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
        """Run `make()`, or wait for the flow already in progress, and return the result.

        Returns None if the deadline expires while waiting.
        """
        finished = self._finished
        now = time.monotonic()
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
                self._result = result
                self._finished += 1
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
