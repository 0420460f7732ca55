"""The time of day for SQL and for versions: this machine's clock, checked against the leader's.

    this machine's clock   SQL reads, if triggers use the clock   SQL reads otherwise   versions get
    agrees                 this machine's time                    the same              the same
    is off by up to 30 s   the leader's time                      this machine's time   at most the leader's
    is off by more         this machine's time                    the same              at most the leader's

The times of triggers must follow the order of commits, so their clients need a common clock. A
larger difference is deliberate, as in a test, or means that the leader's own clock is wrong.

All times are microseconds since the Unix epoch.
"""

import sys
import time

_MAX_SKEW = 30_000_000
# Corrected clocks still differ by the round trip that measured them. A time that is further ahead
# comes from a wrong clock, and waiting for it would make the time stand still.
MAX_LEAD = 500_000
_MILLISECOND = 1000
# Linux's number for this clock. Builds of Python for an old glibc, such as conda's, lack the name.
CLOCK_BOOTTIME = 7


def uptime() -> int:
    """Return the microseconds on a clock that nobody sets, and that runs while the machine sleeps."""
    if sys.platform == "linux":
        return time.clock_gettime_ns(CLOCK_BOOTTIME) // 1000
    return time.monotonic_ns() // 1000


class WallClock:
    """One process's knowledge of the time of day in one cluster."""

    def __init__(self) -> None:
        # The least and the most by which the leader's time exceeds `uptime()`, once it is known.
        self._offsets: tuple[int, int] | None = None
        self._has_triggers = False
        # A time that a trigger may have stored already.
        self._floor = 0

    def measure(
        self, leader_seconds: float, sent_at: int, received_at: int, *, has_triggers: bool
    ) -> None:
        """Record the time that the leader has read between two values of `uptime()`."""
        leader = round(leader_seconds * 1e6)
        self._offsets = (leader - received_at, leader + _MILLISECOND - sent_at)
        self._has_triggers = has_triggers

    def leader_bound(self) -> int | None:
        """Return the latest time that the leader's clock may show, if it is known."""
        if self._offsets is None:
            return None
        return uptime() + self._offsets[1]

    def now(self) -> int:
        """Return the time that SQL reads."""
        return self.corrected(round(time.time() * 1e6))

    def is_off(self) -> bool:
        """Return whether the time that SQL reads is known to differ from the leader's."""
        if self._offsets is None:
            return False

        least, most = self._offsets
        return not least - MAX_LEAD <= self.now() - uptime() <= most + MAX_LEAD

    def corrected(self, own: int) -> int:
        """Return the time that SQL reads while this machine's clock shows `own`."""
        if self._offsets is None or not self._has_triggers:
            return own

        elapsed = uptime()
        least, most = self._offsets
        nearest = min(max(own, elapsed + least), elapsed + most)
        now = nearest if abs(own - nearest) < _MAX_SKEW else own

        floor = self._floor
        return floor if now < floor < now + MAX_LEAD else now

    def catch_up(self, watermark: int) -> None:
        """Keep the time from being earlier than that of the commits before `watermark`."""
        now = self.now()
        if now < watermark < now + MAX_LEAD:
            self._floor = watermark
