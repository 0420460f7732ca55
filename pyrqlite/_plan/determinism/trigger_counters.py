"""Decide whether a trigger's last_insert_rowid(), changes() and total_changes() are its own.

All clients share one connection on each node, and a restart resets its counters. A trigger may
therefore read only the values that its own write has set. If its INSERT adds no row, it reads the
last rowid of the application's connection, which the request sends.
"""

import enum

from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, Trigger
from pyrqlite._sql.statement import STATE_FUNCTIONS
from pyrqlite._sql.volatile_functions import Volatility


class CounterUse(enum.IntEnum):
    """The origin of the counters that a trigger reads, from the most to the least reliable."""

    SAFE = 0  # none, or the row that fired it, or the changes of its own write
    OWN_INSERT = 1  # its own INSERT, which only an outer OR IGNORE can skip
    CONDITIONAL_INSERT = 2  # its own INSERT, which may add no row
    SHARED = 3  # an earlier statement, possibly of another client


def counter_use(trigger: Trigger, schema: Schema) -> CounterUse:
    """Return the least reliable origin of the counters that a trigger reads."""
    if not trigger.sources & Volatility.STATE:
        return CounterUse.SAFE
    node = trigger.definition
    if isinstance(node, tree.Unknown):
        return CounterUse.SHARED

    origins = dict.fromkeys(STATE_FUNCTIONS, CounterUse.SHARED)
    if node.timing == "AFTER" and node.event == "INSERT" and _has_rowid(node.table.folded, schema):
        origins["last_insert_rowid"] = CounterUse.SAFE

    use = CounterUse.SAFE
    for part in filter(None, (node.when, *node.body)):
        for call in part.walk(tree.FunctionCall):
            use = max(use, origins.get(call.function, CounterUse.SAFE))

        if isinstance(part, tree.Write):
            origins["changes"] = CounterUse.SAFE
        if isinstance(part, tree.Insert) and _has_rowid(part.target.name.folded, schema):
            origins["last_insert_rowid"] = min(origins["last_insert_rowid"], _origin(part, schema))
    return use


def may_read_earlier_rowid(trigger: Trigger, schema: Schema, *, is_ignoring: bool) -> bool:
    """Return whether a trigger may call last_insert_rowid() after an INSERT that added no row.

    `is_ignoring` means that a write with OR IGNORE may fire it.
    """
    use = counter_use(trigger, schema)
    return use is CounterUse.CONDITIONAL_INSERT or (use is CounterUse.OWN_INSERT and is_ignoring)


def _has_rowid(name: str, schema: Schema) -> bool:
    """Return whether a table has a rowid. An unknown table is assumed to have one."""
    if name in schema.views:
        return False
    table = schema.table(name)
    return table is None or not table.without_rowid


def _origin(insert: tree.Insert, schema: Schema) -> CounterUse:
    if insert.query or insert.upserts or insert.resolution == "IGNORE":
        return CounterUse.CONDITIONAL_INSERT

    table = schema.table(insert.target.name.folded)
    if table and (table.resolves_conflicts or any(trigger.ignores for trigger in table.triggers)):
        return CounterUse.CONDITIONAL_INSERT
    return CounterUse.OWN_INSERT
