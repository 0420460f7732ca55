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
from pyrqlite._plan.conflicts.conflict_ranges import (
    MAX_BUCKETS,
    READS_ALL,
    WRITES_ALL,
    ConflictRange,
    partition_range,
    short_read_set,
)
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._transaction.log.log_entries import LoggedPredicate, LoggedStatement

# A larger read set is asked for by its partitions, so that requests do not grow with the transaction.
# The server then scans all buckets of each.
_MAX_LISTED = 64
# With more regions a commit would take longer than an occasional refusal.
_MAX_ASSERTED = 5_000


class Dependency(enum.IntEnum):
    """How much depends on the regions of a step, and so by when a doubt about it has to be settled."""

    # Rows were fetched, but no result depends on them yet. Settle before a result shows them.
    PREFETCHED = 0
    # The success of an INSERT: a key is free, or a parent exists. The commit would fail by itself. But until
    # then the program would see its new user with the orders of another one of that name.
    CONSTRAINT = 1
    # A result that the program has seen. Settle before the commit, which asserts these regions.
    OBSERVED = 2


PREFETCHED, CONSTRAINT, OBSERVED = Dependency


@dataclass(slots=True)
class VersionProbe:
    """The query for the regions that are newer, and the state of the read set when it was made."""

    wire_statement: WireStatement
    additions: int
    latest: int


class ReadSet:
    """The regions of all steps, and the steps in doubt.

    A request includes `probe()` in its snapshot, and passes the result to `advance`. That puts the steps of newer
    regions in doubt, and moves `time` forward. After running a step again, call `mark_revalidated`.
    """

    def __init__(self) -> None:
        self.time: int | None = None
        # The time of the latest result. If it is later than `time`, the results may show a state that never was.
        self.latest = 0
        # When the first result was shown, by `_monotonic.now`.
        self.began: float | None = None
        self._conflict_ranges: set[ConflictRange] = set()
        # The steps of each region. Few transactions need that, so it is made when one does.
        self._indexed: dict[ConflictRange, dict[LoggedStatement, Dependency]] = {}
        self._unindexed: list[tuple[LoggedStatement, Collection[ConflictRange], Dependency]] = []
        self._observed: set[ConflictRange] = set()
        # The steps in doubt, by their reliance; empty if there is none.
        self.to_revalidate: tuple[dict[LoggedStatement, None], ...] = ()
        self._additions = 0
        self._partitions: dict[str, str] = {}  # the first name of each, and its last
        self._new_ranges: list[ConflictRange] = []  # whose partitions are not among these yet
        # the oldest time of what no probe has asked for yet
        self._constraints_since: int | None = None

    @property
    def is_empty(self) -> bool:
        """Whether a probe would ask for nothing."""
        return not self._conflict_ranges

    @property
    def has_consistent_snapshot(self) -> bool:
        """Whether no result is later than `time`."""
        return self.time is None or self.time >= self.latest

    def holds_at(self, time: int) -> bool:
        """Return whether a probe at this time would find nothing new."""
        return not self._conflict_ranges or (
            self.time in (None, time)
            and self.latest <= time
            and self._constraints_since in (None, time)
        )

    def move_to(self, time: int) -> None:
        """Record that all steps have the same results at this later time."""
        self.time = self.latest = time

    def _index(self) -> dict[ConflictRange, dict[LoggedStatement, Dependency]]:
        """Return the steps of each region."""
        for entry, conflict_ranges, dependency in self._unindexed:
            for conflict_range in (WRITES_ALL, *conflict_ranges):
                if (readers := self._indexed.get(conflict_range)) is None:
                    self._indexed[conflict_range] = {entry: dependency}
                    self._new_ranges.append(conflict_range)
                elif readers.get(entry, -1) < dependency:
                    readers[entry] = dependency
        self._unindexed = []
        return self._indexed

    def observed_among(self, conflict_ranges: frozenset[ConflictRange]) -> frozenset[ConflictRange]:
        """Return those of these regions on which a result rests."""
        return conflict_ranges & self._observed

    def has_observed(self, conflict_range: ConflictRange) -> bool:
        """Return whether a result rests on a region."""
        return conflict_range in self._observed

    def entries(self, dependency: Dependency) -> list[LoggedStatement]:
        """Return the steps with at least this reliance."""
        return [
            entry for entry, each in self._index().get(WRITES_ALL, {}).items() if each >= dependency
        ]

    # Regions

    def add(
        self,
        entry: LoggedStatement,
        conflict_ranges: Collection[ConflictRange],
        dependency: Dependency,
    ) -> None:
        """Add the regions of a step that holds at its own time."""
        if dependency is not CONSTRAINT:
            if self.time is None or entry.time < self.time:
                self.time = entry.time
            if entry.time > self.latest:
                self.latest = entry.time
        elif self._constraints_since is None or entry.time < self._constraints_since:
            self._constraints_since = entry.time
        self.depend_on(entry, conflict_ranges, dependency)

    def depend_on(
        self,
        entry: LoggedStatement,
        conflict_ranges: Collection[ConflictRange],
        dependency: Dependency,
    ) -> None:
        """Add regions of a step that holds at the time of the read set, or is in doubt."""
        self._additions += 1
        self._unindexed.append((entry, conflict_ranges, dependency))
        self._conflict_ranges.update(conflict_ranges)
        self._conflict_ranges.add(WRITES_ALL)
        if dependency is OBSERVED:
            self._observed.update(conflict_ranges)
            self._observed.add(WRITES_ALL)
            entry.seen_at = entry.seen_at or _monotonic.now()
            self.began = self.began or entry.seen_at
        if self.to_revalidate and self.is_possibly_stale(entry):
            self._mark_possibly_stale(entry, dependency)

    def lacking(
        self, entry: LoggedStatement, conflict_ranges: Iterable[ConflictRange]
    ) -> list[ConflictRange]:
        """Return those of these regions that a step does not have yet."""
        readers = self._index()
        return [
            conflict_range
            for conflict_range in conflict_ranges
            if entry not in readers.get(conflict_range, ())
        ]

    def merge(self, entry: LoggedStatement) -> None:
        """Replace all steps by this one, which inherits their regions and any doubt."""
        entry.time, alone = self.time or 0, {entry: OBSERVED}
        self.to_revalidate = ({}, {}, {entry: None}) if self.to_revalidate else ()
        self._indexed = {conflict_range: {**alone} for conflict_range in self._index()}

    def asserted(self, *, is_exact: bool = False) -> dict[ConflictRange, int]:
        """Return the regions that the commit asserts, each with the latest version allowed.

        Very many regions are replaced by coarser ones, unless `is_exact`.
        """
        conflict_ranges = self._observed
        if len(conflict_ranges) > MAX_BUCKETS and not is_exact:
            conflict_ranges = short_read_set(self._with_whole_tables(conflict_ranges))
        if len(conflict_ranges) > _MAX_ASSERTED and not is_exact:
            conflict_ranges = {READS_ALL, WRITES_ALL}
        return dict.fromkeys(conflict_ranges, self.time or 0)

    def _with_whole_tables(self, conflict_ranges: set[ConflictRange]) -> set[ConflictRange]:
        """Replace the regions of a table's predicates by the whole table, where they are too many."""
        of_tables: dict[str, set[ConflictRange]] = {}
        for entry in self.entries(Dependency.OBSERVED):
            if type(entry) is LoggedPredicate:
                of_tables.setdefault(entry.predicate.table, set()).update(entry.conflict_ranges)
        for table, found in of_tables.items():
            if len(found) > MAX_BUCKETS:
                conflict_ranges = conflict_ranges - found | {ConflictRange.whole_table(table)}
        return conflict_ranges

    # Doubts

    def possibly_stale(self, dependency: Dependency) -> list[LoggedStatement]:
        """Return the steps in doubt with at least this reliance. A step may occur more than once."""
        return [entry for each in self.to_revalidate[dependency:] for entry in each]

    def has_possibly_stale(self, dependency: Dependency) -> bool:
        """Return whether any step with at least this reliance is in doubt."""
        return any(self.to_revalidate[dependency:])

    def is_possibly_stale(self, entry: LoggedStatement) -> bool:
        """Return whether a step may have another result now."""
        return bool(self.to_revalidate) and any(entry in each for each in self.to_revalidate)

    def _mark_possibly_stale(self, entry: LoggedStatement, dependency: Dependency) -> None:
        self.to_revalidate = self.to_revalidate or ({}, {}, {})
        self.to_revalidate[dependency][entry] = None

    def mark_all_possibly_stale(self, *, only_repeatable: bool = False) -> None:
        """Put all steps in doubt."""
        for entry, dependency in self._index().get(WRITES_ALL, {}).items():
            if entry.is_repeatable or not only_repeatable:
                self._mark_possibly_stale(entry, dependency)

    def mark_revalidated(self, entries: Iterable[LoggedStatement], time: int) -> None:
        """Record that these steps have run again at the time of the last `advance`."""
        now = _monotonic.now()
        for entry in entries:
            entry.time, entry.seen_at = time, now
            for each in self.to_revalidate:
                each.pop(entry, None)
        if not any(self.to_revalidate):
            self.to_revalidate = ()

    def mark_constraints_revalidated(self, time: int) -> None:
        """Record that all writes have succeeded in a dry run at the time of the last `advance`."""
        _, constraints, observed = self.to_revalidate or ((), (), ())
        entries = (entry for entry in constraints if entry.follows_writes and not entry.is_local)
        self.mark_revalidated([entry for entry in entries if entry not in observed], time)

    def probe(self) -> VersionProbe:
        """Return the query for the regions that are newer than the time."""
        since = self._constraints_since
        if since is None or (self.time is not None and self.time < since):
            since = self.time or 0
        if len(self._conflict_ranges) <= _MAX_LISTED:
            query = version_table.changed_ranges(since, [*self._conflict_ranges])
        else:
            self._index()
            self._partitions.update(map(partition_range, self._new_ranges))
            self._new_ranges.clear()
            query = version_table.changed_partitions(since, self._partitions)
        return VersionProbe(query, self._additions, self.latest)

    def advance(self, probe: VersionProbe, result: WireResult, time: int) -> None:
        """Take the result of a probe from a snapshot of this time. Without a version table the time is 0."""
        if time < probe.latest:  # a restore has put the clock back
            self.mark_all_possibly_stale()
            self.latest = time
        elif time:
            for name, version in result.check().values:
                for entry, dependency in self._index().get(name, {}).items():
                    if version > entry.time:
                        self._mark_possibly_stale(entry, dependency)
        self.latest = max(self.latest, time)
        if probe.additions == self._additions:
            self.time, self._constraints_since = time, None
        elif self.time is not None:  # another task has added what the probe did not ask for
            self.time = min(self.time, time)
