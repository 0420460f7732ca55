"""Identify a time zone by its offsets from UTC, because SQL cannot return its name."""

import time
from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

_MOMENTS = (1_768_000_000, 1_784_000_000)  # January and July 2026
# Two result columns with a node's offsets from UTC, in seconds.
OFFSETS = ", ".join(f"unixepoch({at}, 'unixepoch', 'localtime') - {at}" for at in _MOMENTS)

_MONTH = 2_629_800
_MONTHS = range(946_728_000, int(time.time()) + 24 * _MONTH, _MONTH)  # from 2000 to next year
# One result column with a checksum of the offsets in these months. It is too slow for every query.
HISTORY = (
    f"(WITH RECURSIVE _pyrqlite_months (at) AS (SELECT {_MONTHS.start} UNION ALL"
    f" SELECT at + {_MONTH} FROM _pyrqlite_months LIMIT {len(_MONTHS)})"
    " SELECT sum((unixepoch(at, 'unixepoch', 'localtime') - at) * at) FROM _pyrqlite_months)"
)


class Zone(NamedTuple):
    """A time zone, as far as a query can tell."""

    name: str
    history: int | None = None  # the result of HISTORY, if it is known

    def mismatch(self, owner: str) -> str | None:
        """Describe how this zone differs from the application's, or return None."""
        own = own_zone()
        if self.name != own.name:
            return f"{owner}'s time zone is {self.name}, and the application's is {own.name}"
        if self.history not in (None, own.history):
            return f"{owner}'s time zone has other offsets than the application's in some months"
        return None


def own_zone() -> Zone:
    """Describe this process's time zone, which Django's setup changes with `time.tzset`."""
    return _own_zone(time.tzname, time.timezone)


@cache
def _own_zone(*cache_key: object) -> Zone:
    name = zone_name([time.localtime(moment).tm_gmtoff for moment in _MOMENTS])
    return Zone(name, sum(time.localtime(moment).tm_gmtoff * moment for moment in _MONTHS))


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
