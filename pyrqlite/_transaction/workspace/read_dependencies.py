"""Decide which fetched rows the results of the sandbox depend on, and add those to the read set.

Fetching a row does not yet make it a dependency. `UPDATE t SET n = n + 1 WHERE id = 7` shows the program only that
the row exists, and the commit runs it again on the current value. If all fetched rows were validated, two such
increments would conflict.

Values are tracked by table. A result that shows a table depends on all predicates loaded for it, and for every
table from which a write may have copied values into it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from pyrqlite._plan.conflicts.predicate import Layout, Predicate
from pyrqlite._plan.conflicts.predicate_regions import existence_of, regions_of
from pyrqlite._plan.conflicts.regions import Region
from pyrqlite._plan.sandboxing.sandbox_plan import Shows
from pyrqlite._sql.schema import reachable
from pyrqlite._transaction.log.read_set import ASSUMED, SHOWN, WATCHED
from pyrqlite._transaction.log.statement_log import Log
from pyrqlite._transaction.log.steps import PredicateStep, Step

if TYPE_CHECKING:
    from pyrqlite._sandbox.run_result import Attempt

_EXISTENCE, _NOTHING = Shows.EXISTENCE, Shows.NOTHING


class Dependencies:
    """Adds to the read set the regions that each result of the sandbox depends on. It sends nothing."""

    def __init__(self, log: Log) -> None:
        self._log, self._read_set = log, log.read_set
        # By table: the loaded predicates that no result depends on yet, and the tables that writes copied from.
        self._unshown: defaultdict[str, dict[PredicateStep, None]] = defaultdict(dict)
        self._sources: defaultdict[str, set[str]] = defaultdict(set)
        self._fetched: set[str] = set()  # the tables that have a fetched predicate
        self._shown: set[str] = set()  # the tables on whose values a result has ever rested
        # The tables in which a trigger, a cascade or REPLACE has kept or made rows because of what it has read.
        self._with_uncertain_keys: set[str] = set()

    # Predicates

    def watch(self, layout: Layout, step: PredicateStep) -> None:
        """Have later requests ask whether the rows of a predicate have changed."""
        read_set, predicate = self._read_set, step.predicate
        step.regions = regions_of(layout, predicate, step.rows)
        read_set.add(step, step.regions, SHOWN if step.is_shown else WATCHED)
        self._fetched.add(predicate.table)
        if not step.rows:  # a key is free
            read_set.rely_on(step, step.regions, ASSUMED)
        elif self._may_be_parent(predicate.table) and predicate.columns in layout.keys:
            read_set.rely_on(step, existence_of(layout, predicate), ASSUMED)

    def _may_be_parent(self, table: str) -> bool:
        schema = self._log.schema.base
        if schema is None or not schema.enforces_foreign_keys:
            return False
        return table in schema.references or self._log.changes_schema

    def add_loaded(self, step: PredicateStep) -> None:
        """Record that the next result from its table may show the rows of this predicate."""
        if not step.is_shown:
            self._unshown[step.predicate.table][step] = None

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
        elif tables := self.shown_tables(step, attempt):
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

    def shown_tables(self, step: Step, attempt: Attempt) -> list[str]:
        """Return the tables whose rows a result may show."""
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
        if self._log.changes_schema:  # other writers set no versions for a new unique index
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
            regions |= existence_of(layout, scan.only_predicate(values) if scan else None)
        return regions

    def _show(self, step: Step, tables: Iterable[str]) -> None:
        has_predicates = False
        for table in tables:
            self._shown.add(table)
            for predicate in self._unshown.pop(table, ()):
                predicate.is_shown = True
                self._read_set.rely_on(predicate, predicate.regions, SHOWN)
                has_predicates = True
        if has_predicates:
            self._rely_on(step, ())

    def _rely_on(self, step: Step, regions: Collection[Region]) -> None:
        step.time = self._read_set.time or 0
        self._read_set.rely_on(step, regions, SHOWN)

    def shows_doubted(
        self, step: Step, attempt: Attempt, predicates: Mapping[Predicate, PredicateStep]
    ) -> bool:
        """Return whether others are known to have changed rows that a result may show."""
        scan, rows = attempt.plan.changed, step.binding.rows if step.binding else ()
        if len(rows) == 1 and scan and self._existence(step, attempt):
            predicate = scan.only_predicate(rows[0])
            if predicate is not None and predicate in predicates and predicates[predicate].rows:
                return self._read_set.is_doubted(predicates[predicate])
        tables = self.shown_tables(step, attempt)
        return any(
            type(each) is PredicateStep and each.predicate.table in tables
            for each in self._read_set.doubted(WATCHED)
        )
