"""The clock by which the driver decides that something is old enough for one more request.

It gives the age of a transaction's reads, of the cached schema, and of the lists of nodes and their versions. Tests
replace these two functions, so that a busy machine changes no count of requests. Deadlines use the real clock.
"""

from __future__ import annotations

import threading
import time

# The seconds since some fixed moment.
now = time.monotonic


def wait(event: threading.Event, seconds: float) -> bool:
    """Wait for an event, but at most so long. Return whether it is set."""
    return event.wait(seconds)
