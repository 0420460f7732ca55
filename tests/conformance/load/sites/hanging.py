"""The slow part of each site's `/hang/LABEL` view, which stores its label and then hangs."""

import time
from pathlib import Path

# Longer than the default `lock_timeout`, so writers would fail if the view kept the lock.
HANG_SECONDS = 75
MARKER_FILE = "hanging"


def hang() -> None:
    """Tell the test that the transaction is open, and stall like an unresponsive service."""
    Path(MARKER_FILE).touch()
    time.sleep(HANG_SECONDS)
