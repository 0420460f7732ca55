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

    cover: Cover | None  # None for an INSERT that only the server has run: any change may break it
    has_rows: bool = False
    statement: str | None = None  # the INSERT, if the driver has chosen the keys of the cover
    needs_dry_run: bool = False  # if it is broken, the INSERT may succeed all the same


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
        """Look at those whose regions have changed. Return those that may not hold any more."""
        regions = [*self._read_set.doubted]
        doubted = {premise for region in regions for premise in self._by_region[region]}
        due = {each: each.cover for each in doubted if each.cover is not None}
        items = [
            item(f"SELECT EXISTS (SELECT 1 FROM {cover.source})", cover.values)
            for cover in due.values()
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
        return [*broken, *doubted.difference(due)]

    def note_dry_run(self, time: int) -> None:
        """Note that all writes have succeeded at this time, so that the premises without a cover hold."""
        regions = [
            region
            for region in self._read_set.doubted
            if not any(each.cover for each in self._by_region[region])
        ]
        self._read_set.reassume(regions, time)
