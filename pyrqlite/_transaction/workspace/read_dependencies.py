"""What the results of a workspace rest on. A cover is validated only once something of it was shown."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from pyrqlite._plan.conflicts.predicate import Cover, Layout
from pyrqlite._plan.conflicts.predicate_regions import existence_of, regions_of
from pyrqlite._plan.conflicts.regions import Region
from pyrqlite._plan.sandboxing.sandbox_plan import Shows
from pyrqlite._sql.schema import reachable
from pyrqlite._transaction.log.read_set import ASSUMED, SHOWN, WATCHED
from pyrqlite._transaction.log.statement_log import Log
from pyrqlite._transaction.log.steps import CoverStep, Step

if TYPE_CHECKING:
    from pyrqlite._sandbox.run_result import Attempt

_EXISTENCE, _NOTHING = Shows.EXISTENCE, Shows.NOTHING


class Dependencies:
    """Tells the read set which regions each result of the sandbox depends on. It sends nothing."""

    def __init__(self, log: Log) -> None:
        self._log, self._read_set = log, log.read_set
        # By table: the loaded covers that no result rests on yet, and the tables whose rows may have gone into it.
        self._unshown: defaultdict[str, dict[CoverStep, None]] = defaultdict(dict)
        self._sources: defaultdict[str, set[str]] = defaultdict(set)
        self._fetched: set[str] = set()  # the tables that have a cover
        self._shown: set[str] = set()  # the tables on whose values a result has ever rested
        # The tables in which a trigger, a cascade or REPLACE has kept or made rows because of what it has read.
        self._with_uncertain_keys: set[str] = set()

    # Covers

    def watch(self, layout: Layout, step: CoverStep) -> None:
        """Have later requests ask whether the rows of a cover have changed."""
        read_set, cover = self._read_set, step.cover
        step.regions = regions_of(layout, cover, step.rows)
        read_set.add(step, step.regions, SHOWN if step.is_shown else WATCHED)
        self._fetched.add(cover.table)
        if not step.rows:  # a key is free
            read_set.rely_on(step, step.regions, ASSUMED)
        elif self._may_be_parent(cover.table) and cover.columns in layout.keys:
            read_set.rely_on(step, existence_of(layout, cover), ASSUMED)

    def _may_be_parent(self, table: str) -> bool:
        schema = self._log.schema.base
        if schema is None or not schema.enforces_foreign_keys:
            return False
        return table in schema.references or self._log.changes_schema

    def add_loaded(self, step: CoverStep) -> None:
        """Record that the next result from its table may show this cover."""
        if not step.is_shown:
            self._unshown[step.cover.table][step] = None

    # Results

    def add_sources(self, table: str, sources: Iterable[str]) -> None:
        """Record that rows of other tables may have gone into a table."""
        self._sources[table].update(sources)

    def record_result(self, step: Step, attempt: Attempt) -> None:
        """Have the commit validate what a result rests on."""
        assert step.binding is not None
        step.binding.tables = attempt.read | attempt.checked
        if attempt.plan.shows is _EXISTENCE and (existence := self._existence(step, attempt)):
            self._rely_on(step, existence)
        elif tables := self._shown_tables(step, attempt):
            self._show(step, tables)
        self.add_effect(attempt)

    def add_effect(self, attempt: Attempt) -> None:
        """Record where a write may have put what it has read."""
        plan = attempt.plan
        if not plan.is_direct or plan.may_replace or len(attempt.read) > 1:
            for layout in plan.written:
                self.add_sources(layout.name, attempt.read)
                if layout is not plan.target or plan.shows is not _EXISTENCE:
                    self._with_uncertain_keys.add(layout.name)

    def show_undone(self, step: Step) -> None:
        """Validate all that could make an undone write fail: the commit does not run it."""
        if step.is_local and step.binding is not None and step.binding.plan.target:
            self._show(step, self._with_sources(step.binding.tables))

    def has_shown(self, table: str) -> bool:
        """Return whether a result has ever rested on the values of a table."""
        return table in self._shown

    def _shown_tables(self, step: Step, attempt: Attempt) -> list[str]:
        if attempt.error is not None or (step.is_undone and attempt.plan.target):
            return self._with_sources(attempt.read | attempt.checked)
        is_blind = attempt.plan.shows is _NOTHING and not attempt.shows_next_key
        return [] if is_blind else self._with_sources(attempt.read)

    def _with_sources(self, tables: Iterable[str]) -> list[str]:
        if not self._sources:
            return [*tables]
        return reachable(tables, lambda table: self._sources.get(table, ()))

    def _existence(self, step: Step, attempt: Attempt) -> set[Region] | None:
        """Return the regions of a write that shows only that its rows exist. So increments do not conflict."""
        if attempt.plan.shows is not _EXISTENCE or attempt.error or step.is_undone:
            return None
        if self._log.changes_schema:  # others do not note the values of a new unique index
            return None
        layout, scan, binding = attempt.plan.target, attempt.plan.changed, step.binding
        assert layout is not None
        assert binding is not None
        name, has_inserted = layout.name, attempt.rowid is not None or attempt.has_implicit_rowid
        if has_inserted or attempt.count != len(binding.rows):
            return None
        if name in self._with_uncertain_keys or name not in self._fetched:
            return None
        regions: set[Region] = set()
        for values in binding.rows:
            regions |= existence_of(layout, scan.only_cover(values) if scan else None)
        return regions

    def _show(self, step: Step, tables: Iterable[str]) -> None:
        has_covers = False
        for table in tables:
            self._shown.add(table)
            for cover in self._unshown.pop(table, ()):
                cover.is_shown = True
                self._read_set.rely_on(cover, cover.regions, SHOWN)
                has_covers = True
        if has_covers:
            self._rely_on(step, ())

    def _rely_on(self, step: Step, regions: Collection[Region]) -> None:
        step.time = self._read_set.time or 0
        self._read_set.rely_on(step, regions, SHOWN)

    def shows_doubted(
        self, step: Step, attempt: Attempt, covers: Mapping[Cover, CoverStep]
    ) -> bool:
        """Return whether others are known to have changed rows that a result may show."""
        scan, rows = attempt.plan.changed, step.binding.rows if step.binding else ()
        if len(rows) == 1 and scan and self._existence(step, attempt):
            cover = scan.only_cover(rows[0])
            if cover is not None and cover in covers and covers[cover].rows:
                return self._read_set.is_doubted(covers[cover])
        tables = self._shown_tables(step, attempt)
        return any(
            type(each) is CoverStep and each.cover.table in tables
            for each in self._read_set.doubted(WATCHED)
        )
