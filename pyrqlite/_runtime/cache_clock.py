"""The clock that decides when cached information needs refreshing.

It measures the age of transaction reads, the schema cache, node lists and node versions. Tests
replace both functions so that request counts do not depend on machine load. Deadlines use the real
clock.
"""

import threading
import time

now = time.monotonic


def wait(event: threading.Event, seconds: float) -> bool:
    """Wait up to `seconds` for the event, and return whether it is set."""
    return event.wait(seconds)
