"""Identify a time zone by its offsets in January and July, because SQL cannot return its name."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import cache

_MOMENTS = (1_768_000_000, 1_784_000_000)  # in 2026
# Two result columns with a node's offsets from UTC, in seconds.
OFFSETS = ", ".join(f"unixepoch({at}, 'unixepoch', 'localtime') - {at}" for at in _MOMENTS)


def own_zone() -> str:
    """Describe this process's time zone, which Django's setup changes with `time.tzset`."""
    return _own_zone(time.tzname, time.timezone)


@cache
def _own_zone(*cache_key: object) -> str:
    return zone_name([time.localtime(moment).tm_gmtoff for moment in _MOMENTS])


def zone_name(offsets: Sequence[int]) -> str:
    """Describe the time zone that has these `OFFSETS`.

    >>> zone_name([19800, 19800]), zone_name([-18000, -14400])
    ('UTC+5:30', 'UTC-5 (UTC-4 in July)')
    """
    january, july = map(_offset_name, offsets)
    return january if january == july else f"{january} ({july} in July)"


def _offset_name(seconds: int) -> str:
    hours, minutes = divmod(abs(seconds) // 60, 60)
    name = f"UTC{'-' if seconds < 0 else '+'}{hours}"
    return f"{name}:{minutes:02}" if minutes else name
