"""A read set that any request can check in passing."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from pyrqlite._engine.transaction import versions
from pyrqlite._plan.regions import EVERYTHING, Region
from pyrqlite._protocol.messages import Item, Result

# A larger read set is asked for by its partitions, so that requests do not grow with the transaction.
# The server then scans all buckets of each.
_MOST_LISTED = 64


class ReadSet:
    """Regions, each with the time at which it was read.

    Send `probe()` in the snapshot of a read, give its result to `confirm`, and `add` the regions of the read.
    Unless the set `is_consistent` then, the reads together may show a state that never existed.
    """

    def __init__(self) -> None:
        self.times: dict[Region, int] = {}
        # The regions of fetched rows, of which the program may not have seen anything, and the newer ones.
        self.watched: dict[Region, int] = {}
        self.outdated: set[Region] = set()
        # The regions of premises, and the newer ones.
        self.assumed: dict[Region, int] = {}
        self.doubted: set[Region] = set()
        self._partitions: dict[str, str] = {}  # the first name of each, and its last
        self._new_regions: list[Region] = []  # whose partitions are not among these yet
        self._valid_until = 0  # no region has changed between its own time and this one
        self._last_read = 0
        self._unprobed: int | None = None  # the oldest time of the premises since the last probe

    @property
    def is_consistent(self) -> bool:
        """Whether all reads are known to hold at one moment."""
        return self._valid_until >= self._last_read

    @property
    def is_empty(self) -> bool:
        """Whether a probe would ask for nothing."""
        return not (self.times or self.watched or self.assumed)

    def is_current(self, time: int) -> bool:
        """Return whether a read at this time is known to hold at the time of the latest one."""
        return max(time, self._valid_until) >= self._last_read

    def add(self, regions: Mapping[Region, int], time: int) -> None:
        """Add the regions of a read at this time. A region keeps the earliest of its versions."""
        self._valid_until = min(self._valid_until, time) if self.times or self.watched else time
        self._last_read = max(self._last_read, time)
        self._note(self.times, regions)

    def watch(self, regions: Iterable[Region], time: int) -> None:
        """Have probes ask for the regions of rows that a read at this time has brought."""
        self._note(self.watched, dict.fromkeys(regions, time))

    def rely_on(self, regions: Mapping[Region, int]) -> None:
        """Add the regions of watched rows, of which the program has now seen something."""
        if not self.outdated.isdisjoint(regions):
            self._valid_until = min(self._valid_until, *regions.values())
        self._note(self.times, regions)

    def assume(self, regions: Iterable[Region], time: int) -> None:
        """Have probes ask for the regions of a premise that holds at this time."""
        self._note(self.assumed, dict.fromkeys(regions, time))
        self._unprobed = time if self._unprobed is None else min(self._unprobed, time)

    def reassume(self, regions: Collection[Region], time: int) -> None:
        """Note that all premises of these regions were looked at again, at this time."""
        self.assumed.update(dict.fromkeys(regions, time))
        self.doubted.difference_update(regions)

    def _note(self, times: dict[Region, int], regions: Mapping[Region, int]) -> None:
        for region, version in regions.items():
            if region not in times:
                self._new_regions.append(region)
                times[region] = version
            elif version < times[region]:
                times[region] = version

    def renew(self, region: Region, time: int) -> None:
        """Note that all reads of a region have been repeated at this time."""
        self.times[region] = time

    def probe(self) -> Item:
        """Return the query for what has changed since the set was last confirmed."""
        since = self._valid_until
        if self._unprobed is not None:
            since = min(since, self._unprobed)
        if max(len(self.times), len(self.watched), len(self.assumed)) <= _MOST_LISTED:
            regions = [*self.times | self.watched | self.assumed]
            if len(regions) <= _MOST_LISTED:
                return versions.changed_regions(since, regions)
        self._partitions.update(region.partition_range for region in self._new_regions)
        self._new_regions.clear()
        return versions.changed_partitions(since, self._partitions)

    def confirm(self, result: Result, time: int) -> list[Region]:
        """Take the result of `probe` at this time, and return the regions that are newer than their reads."""
        if result.error is not None:  # there is no version table yet
            return []
        if time < self._last_read:  # a restore, or a node that lags
            self.outdated.add(EVERYTHING)
            return [EVERYTHING]
        self._unprobed = None
        self.outdated.update(name for name, n in result.values if n > self.watched.get(name, n))
        self.doubted.update(name for name, n in result.values if n > self.assumed.get(name, n))
        newer = [Region(name) for name, n in result.values if n > self.times.get(name, n)]
        if not newer:
            self._valid_until = max(self._valid_until, time)
        return newer
