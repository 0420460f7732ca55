"""Derive the text to store for a trigger or view.

>>> schema = make_schema('''
...     CREATE TABLE t(a); CREATE TABLE log(a, day DEFAULT CURRENT_DATE);
...     CREATE TRIGGER audit AFTER INSERT ON t BEGIN INSERT INTO log(a) VALUES (new.a); END
... ''')
>>> print(pin(schema.triggers_by_name["audit"], schema).sql)
CREATE TRIGGER audit AFTER INSERT ON t BEGIN INSERT INTO log(a/*pyrqlite*/, "day"/*pyrqlite*/)
VALUES (new.a/*pyrqlite*/, coalesce(date((SELECT ...)), CURRENT_DATE)/*pyrqlite*/); END
"""

from dataclasses import replace
from typing import NamedTuple

from pyrqlite._plan.determinism.freezing.computed_times import unindexed_times
from pyrqlite._plan.determinism.freezing.defaults import default_edits, omitted_defaults
from pyrqlite._plan.determinism.pinning.clock_calls import clock_edits
from pyrqlite._plan.determinism.pinning.random_calls import random_edits
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.marked_text import original_text, with_insertions
from pyrqlite._sql.schema import Schema, Trigger, View
from pyrqlite._sql.statement import parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite._sql.volatile_functions import (
    EXTENSION_CLOCKS,
    Volatility,
    local_now,
    sources_of,
    stored_times,
)
from pyrqlite.errors import NotSupportedError


class PinnedTrigger(NamedTuple):
    """A trigger in the form that the server should store."""

    sql: str | None = None  # None if the trigger stays as it was written
    needs: Volatility = Volatility.NONE  # the inputs that it reads from the request
    # The inputs that each node would still read itself, apart from the trigger's own counter calls.
    unpinned: Volatility = Volatility.NONE
    may_refuse: bool = False  # see `RandomEdits`
    has_stored_times: bool = False  # it pins a time from a table, which format 1 does not


def pin(code: Trigger | View, schema: Schema) -> PinnedTrigger:
    """Write out the DEFAULTs that a trigger's INSERTs use, and pin its clock and random calls.

    In a view, only the time values from tables are pinned.
    """
    pinned: PinnedTrigger = schema.keep(_pin_view if isinstance(code, View) else _pin, code, schema)
    return pinned


def sandbox_form(trigger: Trigger, schema: Schema) -> Trigger:
    """Return a trigger that draws the pinned trigger's random values in the sandbox."""
    if Volatility.RANDOM not in pin(trigger, schema).needs:
        return trigger

    edits, _ = _default_edits(trigger.definition, schema)
    sql = with_insertions(trigger.sql, edits)
    draws = random_edits(parse_once(sql), schema, for_sandbox=True)
    assert draws is not None
    return replace(trigger, sql=with_insertions(sql, draws.edits))


def text_to_create(sql: str) -> str:
    """Pin a CREATE TRIGGER statement as far as that is possible without the schema."""
    original = original_text(sql)  # it may come from another tool's dump
    return _pin(Trigger("", "", original), Schema(), knows_indexes=False).sql or original


def _pin(trigger: Trigger, schema: Schema, *, knows_indexes: bool = True) -> PinnedTrigger:
    root: tree.AstNode = trigger.definition
    if isinstance(root, tree.Unknown):
        return PinnedTrigger(unpinned=_possible_sources(trigger, schema))

    needs = Volatility.NONE
    subqueries: dict[str, str] = {}
    may_refuse = False

    edits, unpinned = _default_edits(root, schema)
    sql = with_insertions(trigger.sql, edits)
    statement = parse_once(sql)
    if edits:
        root = statement.tree

    sources = sources_of(root)
    for call in root.walk(tree.FunctionCall):
        if call.function in EXTENSION_CLOCKS:
            unpinned |= Volatility.CLOCK
        if local_now(call):
            needs |= Volatility.ZONE

    if sources & Volatility.RANDOM:
        draws = random_edits(statement, schema)
        if draws is None:
            unpinned |= Volatility.RANDOM
        else:
            sql = with_insertions(sql, draws.edits)
            needs |= Volatility.RANDOM
            subqueries = draws.subqueries
            may_refuse = draws.may_refuse

    stored: list[tree.Expression] = []
    if sources & Volatility.CLOCK or stored_times(root):
        if subqueries:
            root = parse_once(sql).tree
        if knows_indexes:
            stored = unindexed_times(root, schema)
        if edits := clock_edits(sql, root, stored):
            sql = with_insertions(sql, edits)
            needs |= Volatility.CLOCK

    for placeholder, subquery in subqueries.items():
        sql = sql.replace(placeholder, subquery)

    # The insertions may exceed the parser's depth limit, or meet a comment that equals a mark.
    if isinstance(root, tree.Unknown) or (needs and original_text(sql) != trigger.sql):
        return PinnedTrigger(unpinned=_possible_sources(trigger, schema))
    return PinnedTrigger(sql if needs else None, needs, unpinned, may_refuse, bool(stored))


def _pin_view(view: View, schema: Schema) -> PinnedTrigger:
    stored = unindexed_times(view.definition, schema)
    if not stored:
        return PinnedTrigger()

    edits = clock_edits(view.sql, view.definition, stored)
    edits += keep_names(unnamed_results(view.definition), edits)
    sql = with_insertions(view.sql, edits)

    # Its triggers must be created again too.
    is_intact = view.is_intact and all(each.is_intact for each in schema.triggers_on(view.name))
    if not is_intact or original_text(sql) != view.sql:
        return PinnedTrigger(unpinned=Volatility.CLOCK)
    return PinnedTrigger(sql, Volatility.CLOCK, has_stored_times=True)


def _default_edits(trigger: tree.AstNode, schema: Schema) -> tuple[list[Edit], Volatility]:
    """Return the edits that write out volatile DEFAULTs, and the inputs that cannot be pinned."""
    edits: list[Edit] = []
    unpinned = Volatility.NONE
    for insert in trigger.walk(tree.Insert):
        table = schema.table(insert.target.name.folded)
        if table is None:
            continue

        sources = Volatility.NONE
        for column in omitted_defaults(insert, table):
            sources |= column.default_source
        unpinned |= sources & Volatility.STATE

        cores = insert.query.cores if insert.query else []
        is_distinct = any(isinstance(core, tree.Select) and core.is_distinct for core in cores)
        if is_distinct and sources & Volatility.RANDOM:  # it would make equal rows distinct
            unpinned |= Volatility.RANDOM
            continue

        try:
            edits += default_edits(insert, table)
        except NotSupportedError:
            unpinned |= Volatility.RANDOM
    return edits, unpinned


def _possible_sources(trigger: Trigger, schema: Schema) -> Volatility:
    """Return the inputs that a trigger may read, itself or through any DEFAULT."""
    sources = trigger.sources & ~Volatility.STATE
    if stored_times(trigger.definition):
        sources |= Volatility.CLOCK
    for table in filter(None, map(schema.table, trigger.inserts)):
        for column in table.columns:
            sources |= column.default_source
    return sources
