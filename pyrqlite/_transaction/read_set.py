"""The read set of a transaction: the regions of all its steps, and the one time at which these hold."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from pyrqlite import _clock
from pyrqlite._database import versions
from pyrqlite._plan.regions import ANYTHING, EVERYTHING, Region
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transaction.steps import Step

# A larger read set is asked for by its partitions, so that requests do not grow with the transaction.
# The server then scans all buckets of each.
_MOST_LISTED = 64
# With more regions a commit would take longer than an occasional refusal.
_MOST_ASSERTED = 5_000


class Reliance(enum.IntEnum):
    """What rests on the regions of a step, and so when a doubt about it has to be settled."""

    # Nothing yet: they are those of fetched rows. Before a result shows these.
    WATCHED = 0
    # The success of an INSERT: a key is free, or a parent exists. The commit would fail by itself. But until
    # then the program would see its new user with the orders of another one of that name.
    ASSUMED = 1
    # A result. Before the commit, which asserts them.
    SHOWN = 2


class VersionProbe(NamedTuple):
    """The query for the regions that are newer, and the state of the read set when it was made."""

    item: Item
    additions: int
    latest: int


class ReadSet:
    """All steps that are not in doubt hold at `time`.

    A request takes a `probe()` into its snapshot, and gives the result to `advance`. That puts the steps of newer
    regions in doubt, and moves the time. To run a step again `settle`s its doubt.
    """

    def __init__(self) -> None:
        self.time: int | None = None
        # The time of the latest result. If it is later than `time`, the results may show a state that never was.
        self.latest = 0
        # When the first result was shown, by `_clock.now`.
        self.began: float | None = None
        # The versions that a local file has shown. Its node may have missed a write, and have a later clock.
        self.in_file: dict[Region, int] = {}
        self._readers: dict[Region, dict[Step, Reliance]] = {}
        self._shown: set[Region] = set()
        self._doubted: tuple[dict[Step, None], ...] = ({}, {}, {})  # by their reliance
        self._additions = 0
        self._partitions: dict[str, str] = {}  # the first name of each, and its last
        self._new_regions: list[Region] = []  # whose partitions are not among these yet
        self._assumed_since: int | None = None  # the oldest time of what no probe has asked for yet

    @property
    def is_empty(self) -> bool:
        """Whether a probe would ask for nothing."""
        return not self._readers

    @property
    def has_one_time(self) -> bool:
        """Whether no result is later than `time`."""
        return self.time is None or self.time >= self.latest

    def has_shown(self, region: Region) -> bool:
        """Return whether a result rests on a region."""
        return region in self._shown

    def steps(self, reliance: Reliance) -> list[Step]:
        """Return the steps on which at least so much rests."""
        return [
            step for step, each in self._readers.get(EVERYTHING, {}).items() if each >= reliance
        ]

    # Regions

    def add(self, step: Step, regions: Iterable[Region], reliance: Reliance) -> None:
        """Add the regions of a step that holds at its own time."""
        if reliance is not Reliance.ASSUMED:
            self.time = step.time if self.time is None else min(self.time, step.time)
            self.latest = max(self.latest, step.time)
        elif self._assumed_since is None or step.time < self._assumed_since:
            self._assumed_since = step.time
        self.rely_on(step, regions, reliance)

    def rely_on(self, step: Step, regions: Iterable[Region], reliance: Reliance) -> None:
        """Add regions of a step that holds at the time of the read set, or is in doubt."""
        self._additions += 1
        regions = (EVERYTHING, *regions)
        for region in regions:
            if (readers := self._readers.get(region)) is None:
                self._readers[region] = {step: reliance}
                self._new_regions.append(region)
            elif readers.get(step, -1) < reliance:
                readers[step] = reliance
        if reliance is Reliance.SHOWN:
            self._shown.update(regions)
            step.seen_at = step.seen_at or _clock.now()
            self.began = self.began or step.seen_at
        if any(self._doubted) and self.is_doubted(step):
            self._doubted[reliance][step] = None

    def lacking(self, step: Step, regions: Iterable[Region]) -> list[Region]:
        """Return those of these regions that a step does not have yet."""
        return [region for region in regions if step not in self._readers.get(region, ())]

    def add_file_versions(self, times: Mapping[str, int]) -> None:
        """Have the commit assert the versions that a local file has shown."""
        for name, version in times.items():
            if name != ANYTHING:
                self.in_file.setdefault(Region(name), version)

    def forget_file(self) -> None:
        """Record that the reads of a local file run again at the leader."""
        self.in_file = {}

    def merge(self, step: Step) -> None:
        """Let one step have the regions of all, which are then not kept."""
        step.time, alone = self.time or 0, {step: Reliance.SHOWN}
        self._doubted = {}, {}, {step: None} if any(self._doubted) else {}
        self._readers = {region: {**alone} for region in self._readers}

    def asserted(self, *, is_exact: bool = False) -> dict[Region, int]:
        """Return the regions that the commit asserts, each with the time of which it must not be newer."""
        regions = self._shown
        if len(regions) > _MOST_ASSERTED and not is_exact:
            regions = {ANYTHING, EVERYTHING}
        return dict.fromkeys(regions, self.time or 0) | self.in_file

    # Doubts

    def doubted(self, reliance: Reliance) -> list[Step]:
        """Return the steps in doubt on which at least so much rests. One may be there twice."""
        return [step for each in self._doubted[reliance:] for step in each]

    def has_doubts(self, reliance: Reliance) -> bool:
        """Return whether there are `doubted` steps."""
        return any(self._doubted[reliance:])

    def is_doubted(self, step: Step) -> bool:
        """Return whether a step may have another result now."""
        watched, assumed, shown = self._doubted
        return step in watched or step in assumed or step in shown

    def doubt_all(self, *, only_repeatable: bool = False) -> None:
        """Put all steps in doubt."""
        for step, reliance in self._readers.get(EVERYTHING, {}).items():
            if step.is_repeatable or not only_repeatable:
                self._doubted[reliance][step] = None

    def settle(self, steps: Iterable[Step], time: int) -> None:
        """Record that these steps have run again at the time of the last `advance`."""
        now = _clock.now()
        for step in steps:
            step.time, step.seen_at = time, now
            for each in self._doubted:
                each.pop(step, None)

    def settle_assumed(self, time: int) -> None:
        """Record that all writes have succeeded in a dry run at the time of the last `advance`."""
        _, assumed, shown = self._doubted
        steps = (step for step in assumed if step.follows_writes and not step.is_local)
        self.settle([step for step in steps if step not in shown], time)

    def probe(self) -> VersionProbe:
        """Return the query for the regions that are newer than the time."""
        since = min(
            (each for each in (self.time, self._assumed_since) if each is not None), default=0
        )
        if len(self._readers) <= _MOST_LISTED:
            query = versions.changed_regions(since, [*self._readers])
        else:
            self._partitions.update(region.partition_range for region in self._new_regions)
            self._new_regions.clear()
            query = versions.changed_partitions(since, self._partitions)
        return VersionProbe(query, self._additions, self.latest)

    def advance(self, probe: VersionProbe, result: Result, time: int) -> None:
        """Take the result of a probe from a snapshot of this time. Without a version table the time is 0."""
        if time < probe.latest:  # a restore has put the clock back
            self.doubt_all()
            self.latest = time
        elif time:
            for name, version in result.check().values:
                for step, reliance in self._readers.get(name, {}).items():
                    if version > step.time:
                        self._doubted[reliance][step] = None
        self.latest = max(self.latest, time)
        if probe.additions == self._additions:
            self.time, self._assumed_since = time, None
        elif self.time is not None:  # another task has added what the probe did not ask for
            self.time = min(self.time, time)
