"""A read set that any request can check in passing."""

from __future__ import annotations

from collections.abc import Mapping

from pyrqlite._engine.transaction import versions
from pyrqlite._plan.regions import EVERYTHING, Region
from pyrqlite._protocol.messages import Item, Result

# A larger read set is asked for by its partitions, so that requests do not grow with the transaction.
_MOST_LISTED = 32


class ReadSet:
    """Regions, each with the time at which it was read.

    Send `probe()` in the snapshot of a read, give its result to `confirm`, and `add` the regions of the read.
    Unless the set `is_consistent` then, the reads together may show a state that never existed.
    """

    def __init__(self) -> None:
        self.times: dict[Region, int] = {}
        self._partitions: dict[str, str] = {}  # the first name of each, and its last
        self._valid_until = 0  # no region has changed between its own time and this one
        self._last_read = 0

    @property
    def is_consistent(self) -> bool:
        """Whether all reads are known to hold at one moment."""
        return self._valid_until >= self._last_read

    def add(self, regions: Mapping[Region, int], time: int) -> None:
        """Add the regions of a read at this time. A region keeps the earliest of its versions."""
        self._valid_until = min(self._valid_until, time) if self.times else time
        self._last_read = max(self._last_read, time)
        for region, version in regions.items():
            if region not in self.times:
                first, last = region.partition_range
                self._partitions[first] = last
            self.times[region] = min(version, self.times.get(region, version))

    def renew(self, region: Region, time: int) -> None:
        """Note that all reads of a region have been repeated at this time."""
        self.times[region] = time

    def probe(self) -> Item:
        """Return the query for what has changed since the set was last confirmed."""
        ranges = self._partitions
        if len(self.times) <= _MOST_LISTED:
            ranges = {str(region): region for region in self.times}
        return versions.changed_since(self._valid_until, ranges)

    def confirm(self, result: Result, time: int) -> list[Region]:
        """Take the result of `probe` at this time, and return the regions that are newer than their reads."""
        if result.error is not None:  # there is no version table yet
            return []
        if time < self._last_read:  # a restore, or a node that lags
            return [EVERYTHING]
        newer = [Region(name) for name, n in result.values if n > self.times.get(name, n)]
        if not newer:
            self._valid_until = max(self._valid_until, time)
        return newer
