"""The read set of a transaction: the regions that its steps depend on, and the time at which all of them hold.

A region names some rows, such as a bucket of keys or a whole table. Each write through the driver advances the
clock of the version table, and stores that time as the version of the regions it changes. A step *holds* at a time
if it would give the same result then. It is *in doubt* if one of its regions has a version newer than the step: it
may or may not hold.

rule                                                      without it

Every step that is not in doubt holds at `time`.          The commit asserts versions against `time`, and would miss
                                                          a change before it.

A probe advances `time` only if no region was added       A region that another task has added would count as
while it was under way.                                   checked.

A doubt ends only when its step has run again.            The change would be forgotten, since later probes ask only
                                                          for newer ones.

A clock that has gone back puts all steps in doubt.       A restore from a backup would go unnoticed.

A large set is only ever replaced by coarser regions.     Requests would grow without bound, or a conflict would be
                                                          missed.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from pyrqlite import _monotonic
from pyrqlite._database.system_tables import version_table
from pyrqlite._plan.conflicts.regions import (
    ANYTHING,
    EVERYTHING,
    MOST_BUCKETS,
    Region,
    partition_range,
    short_read_set,
)
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transaction.log.steps import PredicateStep, Step

# A larger read set is asked for by its partitions, so that requests do not grow with the transaction.
# The server then scans all buckets of each.
_MOST_LISTED = 64
# With more regions a commit would take longer than an occasional refusal.
_MOST_ASSERTED = 5_000


class Reliance(enum.IntEnum):
    """How much depends on the regions of a step, and so by when a doubt about it has to be settled."""

    # Rows were fetched, but no result depends on them yet. Settle before a result shows them.
    WATCHED = 0
    # The success of an INSERT: a key is free, or a parent exists. The commit would fail by itself. But until
    # then the program would see its new user with the orders of another one of that name.
    ASSUMED = 1
    # A result that the program has seen. Settle before the commit, which asserts these regions.
    SHOWN = 2


WATCHED, ASSUMED, SHOWN = Reliance


@dataclass(slots=True)
class VersionProbe:
    """The query for the regions that are newer, and the state of the read set when it was made."""

    item: Item
    additions: int
    latest: int


class ReadSet:
    """The regions of all steps, and the steps in doubt.

    A request includes `probe()` in its snapshot, and passes the result to `advance`. That puts the steps of newer
    regions in doubt, and moves `time` forward. After running a step again, call `settle`.
    """

    def __init__(self) -> None:
        self.time: int | None = None
        # The time of the latest result. If it is later than `time`, the results may show a state that never was.
        self.latest = 0
        # When the first result was shown, by `_monotonic.now`.
        self.began: float | None = None
        self._regions: set[Region] = set()
        # The steps of each region. Few transactions need that, so it is made when one does.
        self._indexed: dict[Region, dict[Step, Reliance]] = {}
        self._unindexed: list[tuple[Step, Collection[Region], Reliance]] = []
        self._shown: set[Region] = set()
        # The steps in doubt, by their reliance; empty if there is none.
        self.doubts: tuple[dict[Step, None], ...] = ()
        self._additions = 0
        self._partitions: dict[str, str] = {}  # the first name of each, and its last
        self._new_regions: list[Region] = []  # whose partitions are not among these yet
        self._assumed_since: int | None = None  # the oldest time of what no probe has asked for yet

    @property
    def is_empty(self) -> bool:
        """Whether a probe would ask for nothing."""
        return not self._regions

    @property
    def has_one_time(self) -> bool:
        """Whether no result is later than `time`."""
        return self.time is None or self.time >= self.latest

    def holds_at(self, time: int) -> bool:
        """Return whether a probe at this time would find nothing new."""
        return not self._regions or (
            self.time in (None, time)
            and self.latest <= time
            and self._assumed_since in (None, time)
        )

    def move_to(self, time: int) -> None:
        """Record that all steps have the same results at this later time."""
        self.time = self.latest = time

    def _index(self) -> dict[Region, dict[Step, Reliance]]:
        """Return the steps of each region."""
        for step, regions, reliance in self._unindexed:
            for region in (EVERYTHING, *regions):
                if (readers := self._indexed.get(region)) is None:
                    self._indexed[region] = {step: reliance}
                    self._new_regions.append(region)
                elif readers.get(step, -1) < reliance:
                    readers[step] = reliance
        self._unindexed = []
        return self._indexed

    def shown_of(self, regions: frozenset[Region]) -> frozenset[Region]:
        """Return those of these regions on which a result rests."""
        return regions & self._shown

    def has_shown(self, region: Region) -> bool:
        """Return whether a result rests on a region."""
        return region in self._shown

    def steps(self, reliance: Reliance) -> list[Step]:
        """Return the steps with at least this reliance."""
        return [
            step for step, each in self._index().get(EVERYTHING, {}).items() if each >= reliance
        ]

    # Regions

    def add(self, step: Step, regions: Collection[Region], reliance: Reliance) -> None:
        """Add the regions of a step that holds at its own time."""
        if reliance is not ASSUMED:
            if self.time is None or step.time < self.time:
                self.time = step.time
            if step.time > self.latest:
                self.latest = step.time
        elif self._assumed_since is None or step.time < self._assumed_since:
            self._assumed_since = step.time
        self.rely_on(step, regions, reliance)

    def rely_on(self, step: Step, regions: Collection[Region], reliance: Reliance) -> None:
        """Add regions of a step that holds at the time of the read set, or is in doubt."""
        self._additions += 1
        self._unindexed.append((step, regions, reliance))
        self._regions.update(regions)
        self._regions.add(EVERYTHING)
        if reliance is SHOWN:
            self._shown.update(regions)
            self._shown.add(EVERYTHING)
            step.seen_at = step.seen_at or _monotonic.now()
            self.began = self.began or step.seen_at
        if self.doubts and self.is_doubted(step):
            self._doubt(step, reliance)

    def lacking(self, step: Step, regions: Iterable[Region]) -> list[Region]:
        """Return those of these regions that a step does not have yet."""
        readers = self._index()
        return [region for region in regions if step not in readers.get(region, ())]

    def merge(self, step: Step) -> None:
        """Replace all steps by this one, which inherits their regions and any doubt."""
        step.time, alone = self.time or 0, {step: SHOWN}
        self.doubts = ({}, {}, {step: None}) if self.doubts else ()
        self._indexed = {region: {**alone} for region in self._index()}

    def asserted(self, *, is_exact: bool = False) -> dict[Region, int]:
        """Return the regions that the commit asserts, each with the latest version allowed.

        Very many regions are replaced by coarser ones, unless `is_exact`.
        """
        regions = self._shown
        if len(regions) > MOST_BUCKETS and not is_exact:
            regions = short_read_set(self._with_whole_tables(regions))
        if len(regions) > _MOST_ASSERTED and not is_exact:
            regions = {ANYTHING, EVERYTHING}
        return dict.fromkeys(regions, self.time or 0)

    def _with_whole_tables(self, regions: set[Region]) -> set[Region]:
        """Replace the regions of a table's predicates by the whole table, where they are too many."""
        of_tables: dict[str, set[Region]] = {}
        for step in self.steps(Reliance.SHOWN):
            if type(step) is PredicateStep:
                of_tables.setdefault(step.predicate.table, set()).update(step.regions)
        for table, found in of_tables.items():
            if len(found) > MOST_BUCKETS:
                regions = regions - found | {Region.whole_table(table)}
        return regions

    # Doubts

    def doubted(self, reliance: Reliance) -> list[Step]:
        """Return the steps in doubt with at least this reliance. A step may occur more than once."""
        return [step for each in self.doubts[reliance:] for step in each]

    def has_doubts(self, reliance: Reliance) -> bool:
        """Return whether any step with at least this reliance is in doubt."""
        return any(self.doubts[reliance:])

    def is_doubted(self, step: Step) -> bool:
        """Return whether a step may have another result now."""
        return bool(self.doubts) and any(step in each for each in self.doubts)

    def _doubt(self, step: Step, reliance: Reliance) -> None:
        self.doubts = self.doubts or ({}, {}, {})
        self.doubts[reliance][step] = None

    def doubt_all(self, *, only_repeatable: bool = False) -> None:
        """Put all steps in doubt."""
        for step, reliance in self._index().get(EVERYTHING, {}).items():
            if step.is_repeatable or not only_repeatable:
                self._doubt(step, reliance)

    def settle(self, steps: Iterable[Step], time: int) -> None:
        """Record that these steps have run again at the time of the last `advance`."""
        now = _monotonic.now()
        for step in steps:
            step.time, step.seen_at = time, now
            for each in self.doubts:
                each.pop(step, None)
        if not any(self.doubts):
            self.doubts = ()

    def settle_assumed(self, time: int) -> None:
        """Record that all writes have succeeded in a dry run at the time of the last `advance`."""
        _, assumed, shown = self.doubts or ((), (), ())
        steps = (step for step in assumed if step.follows_writes and not step.is_local)
        self.settle([step for step in steps if step not in shown], time)

    def probe(self) -> VersionProbe:
        """Return the query for the regions that are newer than the time."""
        since = self._assumed_since
        if since is None or (self.time is not None and self.time < since):
            since = self.time or 0
        if len(self._regions) <= _MOST_LISTED:
            query = version_table.changed_regions(since, [*self._regions])
        else:
            self._index()
            self._partitions.update(map(partition_range, self._new_regions))
            self._new_regions.clear()
            query = version_table.changed_partitions(since, self._partitions)
        return VersionProbe(query, self._additions, self.latest)

    def advance(self, probe: VersionProbe, result: Result, time: int) -> None:
        """Take the result of a probe from a snapshot of this time. Without a version table the time is 0."""
        if time < probe.latest:  # a restore has put the clock back
            self.doubt_all()
            self.latest = time
        elif time:
            for name, version in result.check().values:
                for step, reliance in self._index().get(name, {}).items():
                    if version > step.time:
                        self._doubt(step, reliance)
        self.latest = max(self.latest, time)
        if probe.additions == self._additions:
            self.time, self._assumed_since = time, None
        elif self.time is not None:  # another task has added what the probe did not ask for
            self.time = min(self.time, time)
