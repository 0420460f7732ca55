"""What the results of a workspace rest on. A cover is validated only once something of it was shown."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.premises import Premise
from pyrqlite._engine.transaction.steps import Observation
from pyrqlite._engine.transaction.workspace.journal import Run
from pyrqlite._engine.transaction.workspace.seeds import Fetched
from pyrqlite._plan.regions import EVERYTHING, Region
from pyrqlite._plan.workspace.covers import Cover, Layout
from pyrqlite._plan.workspace.plan import Shows
from pyrqlite._plan.workspace.regions import existence_of, regions_of
from pyrqlite._sql.schema import reachable

if TYPE_CHECKING:
    from pyrqlite._engine.transaction.workspace.sandbox import Attempt


class _Watched(NamedTuple):
    """A fetched cover."""

    regions: set[Region]
    time: int
    has_rows: bool


class Dependencies:
    """Tells the history which regions each result depends on. It sends nothing."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._covers: dict[Cover, _Watched] = {}
        # By table: the loaded covers that no result rests on yet, the regions and the earliest time of all its
        # covers, and the tables whose rows may have gone into it.
        self._unshown: defaultdict[str, set[Cover]] = defaultdict(set)
        self._watched: defaultdict[str, set[Region]] = defaultdict(set)
        self._oldest: dict[str, int] = {}
        self._sources: defaultdict[str, set[str]] = defaultdict(set)
        self._shown: set[str] = set()  # the tables on whose values a result has ever rested
        # The tables in which a trigger, a cascade or REPLACE has kept or made rows because of what it has read.
        self._with_uncertain_keys: set[str] = set()

    # Covers

    def watch(self, layout: Layout, cover: Cover, fetched: Fetched) -> None:
        """Have later requests ask whether the rows of a cover have changed."""
        regions = regions_of(layout, cover, fetched.rows) | {EVERYTHING}
        self._history.read_set.watch(regions, fetched.time)
        self._covers[cover] = _Watched(regions, fetched.time, bool(fetched.rows))
        self._watched[cover.table] |= regions
        premises, schema = self._history.premises, self._history.schemas.latest
        if not fetched.rows:
            premises.add(Premise(cover, has_rows=False), regions, fetched.time)
        elif schema and schema.enforces_foreign_keys and cover.columns in layout.keys:
            premises.add(Premise(cover, has_rows=True), existence_of(layout, cover), fetched.time)
        self._oldest[cover.table] = min(fetched.time, self._oldest.get(cover.table, fetched.time))

    def forget_covers(self, time: int) -> None:
        """Stop watching: all covers were fetched again, at this time."""
        self._history.forget_covers(time)
        self._covers.clear()
        self._watched.clear()
        self._oldest.clear()

    def note_loaded(self, cover: Cover) -> None:
        """Note that the next result from its table may show this cover."""
        self._unshown[cover.table].add(cover)

    def forget_loaded(self) -> None:
        """Note that the sandbox will be filled anew."""
        self._unshown.clear()

    # Results

    def note_sources(self, table: str, sources: Iterable[str]) -> None:
        """Note that rows of other tables may have gone into a table."""
        self._sources[table].update(sources)

    def note_result(self, run: Run, attempt: Attempt) -> None:
        """Have the commit validate what a result rests on."""
        assert run.observation is not None
        run.tables = frozenset(attempt.read | attempt.checked)
        if existence := self._existence(run, attempt):
            self._history.observe_locally(run.observation, existence)
        elif tables := self._shown_tables(run, attempt):
            self._show(run.observation, tables)
        if not run.plan.is_direct or run.plan.may_replace or len(attempt.read) > 1:
            for layout in run.plan.written:
                self.note_sources(layout.name, attempt.read)
                if layout is not run.plan.target or run.plan.shows is not Shows.EXISTENCE:
                    self._with_uncertain_keys.add(layout.name)

    def note_undone(self, run: Run) -> None:
        """Validate all that could make an undone write fail: the commit does not run it."""
        if run.observation and run.plan.target:
            run.is_undone = True
            self._show(run.observation, self._with_sources(run.tables))

    def has_shown(self, table: str) -> bool:
        """Return whether a result has ever rested on the values of a table."""
        return table in self._shown

    def _shown_tables(self, run: Run, attempt: Attempt) -> list[str]:
        if attempt.error is not None or run.is_undone:
            return self._with_sources(attempt.read | attempt.checked)
        is_blind = run.plan.shows is Shows.NOTHING and not attempt.shows_next_key
        return [] if is_blind else self._with_sources(attempt.read)

    def _with_sources(self, tables: Iterable[str]) -> list[str]:
        return reachable(tables, lambda table: self._sources.get(table, ()))

    def _existence(self, run: Run, attempt: Attempt) -> dict[Region, int] | None:
        """Return the regions of a write that shows only that its rows exist. So increments do not conflict."""
        if run.plan.shows is not Shows.EXISTENCE or attempt.error or run.is_undone:
            return None
        if self._history.changes_schema:  # others do not note the values of a new unique index
            return None
        layout, scan = run.plan.target, run.plan.changed
        assert layout is not None
        name, has_inserted = layout.name, attempt.rowid is not None or attempt.has_implicit_rowid
        if has_inserted or attempt.count != len(run.rows):
            return None
        if name in self._with_uncertain_keys or name not in self._oldest:
            return None
        regions = {EVERYTHING}
        for values in run.rows:
            regions |= existence_of(layout, scan.only_cover(values) if scan else None)
        return dict.fromkeys(regions, self._oldest[name])

    def _show(self, observation: Observation, tables: Iterable[str]) -> None:
        times: dict[Region, int] = {}
        for table in tables:
            self._shown.add(table)
            for cover in self._unshown.pop(table, ()):
                regions, time, _ = self._covers[cover]
                for region in regions:
                    times[region] = min(time, times.get(region, time))
        self._history.observe_locally(observation, times)

    def is_outdated(self, run: Run, attempt: Attempt) -> bool:
        """Return whether others are known to have changed rows that a result may show."""
        if not (outdated := self._history.read_set.outdated):
            return False
        if len(run.rows) == 1 and run.plan.changed and self._existence(run, attempt):
            cover = run.plan.changed.only_cover(run.rows[0])
            if cover in self._covers and self._covers[cover].has_rows:
                return not outdated.isdisjoint(self._covers[cover].regions)
        tables = self._shown_tables(run, attempt)
        return any(not outdated.isdisjoint(self._watched.get(table, ())) for table in tables)
