"""Lower the driver's limits, so that a dozen rows take the paths of a large job."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import mock

from pyrqlite._plan.conflicts import stand_ins
from pyrqlite._plan.conflicts.conflict_ranges import ConflictRange
from pyrqlite._plan.sandboxing.scans import Scans
from pyrqlite._sandbox import key_sets, loaded_predicates
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.workspace import workspace
from pyrqlite._transaction.workspace.large_values import LargeValues
from tests.support.limits import fetch_limits

# The paths that fetch fewer rows or narrow a read set, as they appear in a run's counts.
PATHS = (
    "long lists",
    "unindexed lists",
    "emptied tables",
    "ignored sequences",
    "pages without extra rows",
    "followed subqueries",
)


@contextmanager
def lowered_limits() -> Iterator[None]:
    """Treat a few values as a long list, and a few rows as too many to fetch."""
    with (
        mock.patch.multiple(
            loaded_predicates, _MAX_PREDICATES=4, _MIN_LIST=2, _MIN_FIRST_ROWS=1, _LONG_PREFIX=1
        ),
        fetch_limits(5),
        # Raise the limits after a few dry runs, so that refused writes are tried again.
        mock.patch.object(workspace, "scale_for", lambda cost: 1 if cost < 8000 else 4),
    ):
        yield


@contextmanager
def only_large_values(counts: Counter[str]) -> Iterator[None]:
    """Treat every value as large from the first fetch on, and count the stand-ins."""
    omitted = LargeValues.omitted
    add = LargeValues.add
    require = LargeValues.require

    def omit_all(self: LargeValues) -> stand_ins.ColumnSet:
        for layout in list(self._layouts.values()):
            for column in stand_ins.omittable_columns(layout.table):
                is_number = layout.table.column(column[1]).affinity in ("INTEGER", "REAL")
                if not (is_number and layout.table.strict):  # such a column has no stand-in
                    self._layouts.large.add(column)
        return omitted(self)

    def count_added(self: LargeValues, entry: Any, rows: Any) -> None:
        add(self, entry, rows)
        counts["fetches with stand-ins"] += bool(self.omitted_by(entry))

    def count_required(self: LargeValues, plan: Any) -> Any:
        self._layouts.restored.clear()
        lacking = require(self, plan)
        counts["reads of stand-ins"] += bool(lacking)
        return lacking

    with (
        mock.patch.object(stand_ins, "LARGE_BYTES", 0),
        mock.patch.multiple(LargeValues, omitted=omit_all, add=count_added, require=count_required),
    ):
        yield


@contextmanager
def counted_paths(counts: Counter[str]) -> Iterator[None]:
    """Count how often the driver takes each of the `PATHS`."""
    sequences_in = StatementLog._sequences_in

    def ignores_sequence(_: object, log: StatementLog, ranges: Any, entry: Any) -> bool:
        schema = log.schema.base
        if schema is None or list(sequences_in(log, ranges, entry)):
            return False

        return any(
            schema.tables[name].autoincrement and ConflictRange.whole_table(name) in ranges
            for name in log._tables_of_writes & schema.tables.keys()
        )

    def is_long(predicates: Any, *_: object) -> bool:
        return any(predicate.condition for predicate in predicates)

    def is_short(prefix: Any, loaded: Any, scan: Any, values: Any, *_: object) -> bool:
        if prefix is None or prefix not in loaded.held:
            return False

        changed = loaded._changed.get(scan.layout.name, 0)
        return bool(prefix.length < scan.first.needed(values) + changed)

    def has_result(result: object, *_: object) -> bool:
        return bool(result)

    def count(path: str, owner: object, name: str, is_taken: Callable[..., bool]) -> None:
        function = getattr(owner, name)

        def spy(*arguments: Any, **keywords: Any) -> Any:
            result = function(*arguments, **keywords)
            if is_taken(result, *arguments):
                counts[path] += 1
            return result

        stack.enter_context(mock.patch.object(owner, name, spy))

    with ExitStack() as stack:
        count("long lists", loaded_predicates.LoadedPredicates, "_predicates", is_long)
        count("unindexed lists", key_sets, "merged_lists", has_result)
        count("emptied tables", workspace.Workspace, "_emptied_by", has_result)
        count("ignored sequences", StatementLog, "_sequences_in", ignores_sequence)
        count("pages without extra rows", loaded_predicates.LoadedPredicates, "_prefix", is_short)
        count("followed subqueries", Scans, "_origins", has_result)
        yield
