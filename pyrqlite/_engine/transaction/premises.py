"""Premises: what the success of an INSERT rests on, although the program has not seen it.

A key is free, or a parent exists. The commit need not assert that, since the INSERT itself would fail. But until
then the program would see a state that cannot exist: its new user with the orders of another one of that name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Set
from typing import NamedTuple

from pyrqlite._engine.session import Session, send_query
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.read_set import ReadSet
from pyrqlite._plan.regions import EVERYTHING, Region
from pyrqlite._plan.workspace.covers import Cover
from pyrqlite._protocol.messages import item
from pyrqlite._transport.io import Flow


class Premise(NamedTuple):
    """That a cover has rows on the server, or that it has none."""

    cover: Cover
    has_rows: bool
    statement: str | None = None  # the INSERT, if the driver has chosen the keys of the cover
    may_be_deleted: bool = False  # they may be those of rows that the transaction has deleted


class Premises:
    """The premises of a transaction. Probes watch their regions, so a request is needed only after a change."""

    def __init__(self, read_set: ReadSet) -> None:
        self._read_set = read_set
        self._by_region: defaultdict[Region, set[Premise]] = defaultdict(set)

    def add(self, premise: Premise, regions: Set[Region], time: int) -> None:
        """Note a premise that holds at this time, and as long as these regions do not change."""
        regions |= {EVERYTHING}
        self._read_set.assume(regions, time)
        for region in regions:
            self._by_region[region].add(premise)

    def take_broken(self, session: Session) -> Flow[list[Premise]]:
        """Look at those whose regions have changed. Remove and return those that do not hold any more."""
        regions = [*self._read_set.doubted]
        due = [*{premise for region in regions for premise in self._by_region[region]}]
        items = [
            item(f"SELECT EXISTS (SELECT 1 FROM {each.cover.source})", each.cover.values)
            for each in due
        ]
        clock, *results = (yield from send_query(session, [versions.CLOCK, *items])).results
        broken = [
            premise
            for premise, result in zip(due, results, strict=True)
            if result.error is None and result.values[0][0] != premise.has_rows
        ]
        for region in regions:
            self._by_region[region].difference_update(broken)
        self._read_set.reassume(regions, session.database.clock.read(clock))
        return broken
