"""Machines whose clock is wrong, and what they leave in a database."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyrqlite._plan.binding.system_table_names import VERSIONS

YEAR = 365 * 86_400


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
