"""Make a query and its views read a bound time instead of the node's clock.

The time is one further parameter, so the SQL and its plan can be reused:

>>> schema = make_schema("CREATE VIEW today AS SELECT date('now') AS day")
>>> print(QueryTimes(parse("SELECT * FROM today WHERE day > ?"), schema).statement_for([1]).text)
WITH "today"("day") AS NOT MATERIALIZED (SELECT date(?2) AS day) SELECT * FROM today WHERE day > ?1
"""

from collections.abc import Sequence
from functools import cached_property

from pyrqlite._plan.binding.used_tables import views_in
from pyrqlite._plan.determinism.freezing.computed_times import unindexed_times
from pyrqlite._plan.determinism.freezing.freeze import add_argument, add_subsec, replace_argument
from pyrqlite._plan.determinism.freezing.views import with_copies
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.parameters import numbering
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.table_references import stored_references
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
    """The ways in which a query may read the clock.

    Only the `strict` form binds the time for a column that holds 'now', and refuses a view that it
    cannot copy.
    """

    def __init__(self, statement: Statement, schema: Schema, *, is_strict: bool = False) -> None:
        self._statement = statement
        self._schema = schema
        self._is_strict = is_strict
        root = statement.tree
        is_query = isinstance(root, tree.Query)

        # The folded names of the relations that may be views.
        self.relations: frozenset[str] = frozenset()
        if is_query and any(self._may_be_view(each) for each in root.walk(tree.TableRef)):
            references = filter(self._may_be_view, stored_references(root))
            self.relations = frozenset(each.name.folded for each in references)

        # All of its views, if one of them reads the clock or a counter.
        views = views_in(stored_references(root), schema) if self.relations else []
        in_views = any(unindexed_times(view.definition, schema) for view in views)
        needs_copies = any(view.sources & _OF_CONNECTION for view in views)
        self.views = views if needs_copies or (is_strict and in_views) else []
        self.counter_views = [view.name for view in views if Volatility.STATE in view.sources]
        self.view_names = frozenset(fold(view.name) for view in self.views)

        self.has_calls = False
        self.has_strict_form = in_views or needs_copies
        if is_query and may_have_calls(statement.text):
            calls = root.walk(tree.FunctionCall)
            self.has_calls = any(Volatility.CLOCK in source_of_call(call) for call in calls)
            if unindexed_times(root, schema):
                self.has_strict_form = True
                self.has_calls |= is_strict

    @cached_property
    def strict(self) -> QueryTimes:
        """The form for a connection whose clock differs from the node's."""
        return QueryTimes(self._statement, self._schema, is_strict=True)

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
            return self._with_time(values)
        return self._usual_statement

    @cached_property
    def _with_views(self) -> Statement:
        if not self.views:
            return self._statement

        statement = with_copies(self._statement, self.views, self._schema)
        clock_views = [view.name for view in self.views if Volatility.CLOCK in view.sources]
        if self._is_strict and clock_views and statement is self._statement:
            raise NotSupportedError(
                f"view {clock_views[0]} would read the node's clock, because a view's name is "
                "ambiguous in this query: rename the CTE or alias, and omit `main.` from columns"
            )
        return statement

    @cached_property
    def _usual_statement(self) -> Statement | None:
        return self._with_time(())

    def _with_time(self, values: Sequence[Value]) -> Statement | None:
        query = self._with_views
        stored = unindexed_times(query.tree, self._schema) if self._is_strict else []
        return _bind_time(query, values, set(stored))

    @cached_property
    def _parameters(self) -> list[tree.Parameter]:
        calls = self._statement.tree.walk(tree.FunctionCall)
        times = (time for call in calls for time in times_of(call))
        return [parameter for time in times for parameter in time.walk(tree.Parameter)]


def _bind_time(
    query: Statement, values: Sequence[Value], stored: set[tree.Expression]
) -> Statement | None:
    marks = query.placeholders
    now = f"?{marks.count + 1}"
    edits: list[Edit] = []

    # Inner calls come first, so that the copy of an outer call's argument has their edits.
    for call in sorted(query.tree.walk(tree.FunctionCall), key=lambda call: call.stop):
        if call.function in _KEYWORDS and not call.arguments:
            add_in_order(edits, Edit(call.start, call.stop, f"{_KEYWORDS[call.function]}({now})"))
        elif omits_time(call):
            add_in_order(edits, add_argument(call, now))

        for time in times_of(call):
            meaning = known_meaning(time, values)
            if meaning in CURRENT_TIME and not isinstance(bare(time), tree.Reference):
                add_in_order(edits, *replace_argument(time, now), *add_subsec(call, meaning))
            elif meaning is TimeArgument.NOW or time in stored or _may_compute_now(time, values):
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


def _may_compute_now(time: tree.Expression, values: Sequence[Value]) -> bool:
    """Return whether a time value is an expression such as `coalesce(ended, 'now')`."""
    parts = time.walk(tree.Expression) if is_computed(time) else ()
    return any(known_meaning(part, values) is TimeArgument.NOW for part in parts)
