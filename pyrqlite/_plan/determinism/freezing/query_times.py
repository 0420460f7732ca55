"""Make a query and its views read a bound time instead of the node's clock.

The time is one further parameter, so the SQL and its plan can be reused:

>>> schema = make_schema("CREATE VIEW today AS SELECT date('now') AS day")
>>> print(QueryTimes(parse("SELECT * FROM today WHERE day > ?"), schema).statement_for([1]).text)
WITH "today"("day") AS NOT MATERIALIZED (SELECT date(?2) AS day) SELECT * FROM today WHERE day > ?1
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._plan.binding.used_tables import views_in
from pyrqlite._plan.determinism.freezing.views import stored_references, with_copies
from pyrqlite._runtime.fork_safety import cached_property
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.parameters import numbering
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, add_in_order, splice
from pyrqlite._sql.volatile_functions import (
    CURRENT_TIME,
    TimeArgument,
    Volatility,
    bare,
    is_computed,
    known_meaning,
    may_have_calls,
    omits_time,
    source_of_call,
    times_of,
)
from pyrqlite.errors import NotSupportedError
from pyrqlite.types import Value

_KEYWORDS = {"current_timestamp": "datetime", "current_date": "date", "current_time": "time"}
_OF_CONNECTION = Volatility.CLOCK | Volatility.STATE
_BUILT_IN = ("sqlite_", "pragma_")


class QueryTimes:
    """The ways in which a query may read the clock."""

    def __init__(self, statement: Statement, schema: Schema) -> None:
        self._statement = statement
        self._schema = schema
        root = statement.tree
        is_query = isinstance(root, tree.Query)

        # The folded names of the relations that may be views.
        self.relations: frozenset[str] = frozenset()
        if is_query and any(self._may_be_view(each) for each in root.walk(tree.TableRef)):
            references = filter(self._may_be_view, stored_references(root))
            self.relations = frozenset(each.name.folded for each in references)

        # All of its views, if one of them reads the clock or a counter.
        views = views_in(stored_references(root), schema) if self.relations else []
        self.views = views if any(view.sources & _OF_CONNECTION for view in views) else []
        self.counter_views = [view.name for view in views if Volatility.STATE in view.sources]
        self.view_names = frozenset(fold(view.name) for view in self.views)

        calls = root.walk(tree.FunctionCall) if is_query and may_have_calls(statement.text) else ()
        self.has_calls = any(Volatility.CLOCK in source_of_call(call) for call in calls)

    def _may_be_view(self, reference: tree.TableRef) -> bool:
        name = reference.name.folded
        return not (
            name in self._schema.tables or reference.arguments or name.startswith(_BUILT_IN)
        )

    def statement_for(self, values: Sequence[Value]) -> Statement | None:
        """Return the query that takes the time after `values`, or None if it reads no clock."""
        if not (self.has_calls or self.views):
            return None
        if self.counter_views:
            raise NotSupportedError(
                f"view {self.counter_views[0]} reads a counter or setting of the connection, and "
                "an ambiguous name keeps the driver from copying it: omit `main.` from columns"
            )

        if any(known_meaning(each, values) in CURRENT_TIME for each in self._parameters):
            return _bind_time(self._with_views, values)
        return self._usual_statement

    @cached_property
    def _with_views(self) -> Statement:
        if not self.views:
            return self._statement
        return with_copies(self._statement, self.views, self._schema)

    @cached_property
    def _usual_statement(self) -> Statement | None:
        return _bind_time(self._with_views, ())

    @cached_property
    def _parameters(self) -> list[tree.Parameter]:
        calls = self._statement.tree.walk(tree.FunctionCall)
        times = (time for call in calls for time in times_of(call))
        return [parameter for time in times for parameter in time.walk(tree.Parameter)]


def _bind_time(query: Statement, values: Sequence[Value]) -> Statement | None:
    marks = query.placeholders
    now = f"?{marks.count + 1}"
    edits: list[Edit] = []

    # Inner calls come first, so that the copy of an outer call's argument has their edits.
    for call in sorted(query.tree.walk(tree.FunctionCall), key=lambda call: call.stop):
        closing = call.stop - 1
        if call.function in _KEYWORDS and not call.arguments:
            add_in_order(edits, Edit(call.start, call.stop, f"{_KEYWORDS[call.function]}({now})"))
        elif omits_time(call):
            add_in_order(edits, Edit(closing, closing, f", {now}" if call.arguments else now))

        for time in times_of(call):
            meaning = known_meaning(time, values)
            if meaning in CURRENT_TIME and not isinstance(bare(time), tree.Reference):
                add_in_order(edits, *_replace_value(time, now))
                if meaning is TimeArgument.SUBSECOND and call.function != "timediff":
                    add_in_order(edits, Edit(closing, closing, ", 'subsec'"))
            elif meaning is TimeArgument.NOW or _may_compute_now(time, values):
                # Only SQLite knows whether "now" in double quotes is a column.
                copy = query.numbered(time.start, time.stop, edits)
                add_in_order(edits, Edit(time.start, time.start, "CASE lower("))
                add_in_order(
                    edits, Edit(time.stop, time.stop, f") WHEN 'now' THEN {now} ELSE {copy} END")
                )

    if not edits:
        return None
    edits += numbering(marks.all)
    edits += keep_names(unnamed_results(query.tree), edits)
    return query.variant(splice(query.text, edits))


def _replace_value(time: tree.Expression, now: str) -> list[Edit]:
    if not time.has(tree.Parameter):
        return [Edit(time.start, time.stop, now)]
    return [Edit(time.start, time.start, f"coalesce({now}, "), Edit(time.stop, time.stop, ")")]


def _may_compute_now(time: tree.Expression, values: Sequence[Value]) -> bool:
    """Return whether a time value is an expression such as `coalesce(ended, 'now')`."""
    parts = time.walk(tree.Expression) if is_computed(time) else ()
    return any(known_meaning(part, values) is TimeArgument.NOW for part in parts)
