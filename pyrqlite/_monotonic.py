"""The clock by which the driver decides that something is old enough for one more request.

Tests that count requests replace these two functions, so that a busy machine changes no count.
"""

from __future__ import annotations

import threading
import time


def now() -> float:
    """Return the seconds since some fixed moment."""
    return time.monotonic()


def wait(event: threading.Event, seconds: float) -> bool:
    """Wait for an event, but at most so long. Return whether it is set."""
    return event.wait(seconds)
