"""Find the triggers that may insert a rowid which their full-text index already has.

The sandbox skips a trigger's writes to a full-text index, so it would miss that error. A write
goes to the server if such a trigger fires.
"""

from collections.abc import Sequence

from pyrqlite._plan.binding.cascades import writes_of
from pyrqlite._plan.fatal_codes.indexes import full_text_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Trigger


def may_repeat_rowid(step: tree.Write, trigger: Trigger, schema: Schema) -> bool:
    """Return whether a step gives a full-text table a rowid that it can be expected to have."""
    # A loose index does not check rowids.
    index = full_text_of(schema).get(step.target.name.folded)
    if index is None or index.is_loose or not isinstance(step, tree.Insert) or not step.columns:
        return False

    gives_rowid = not {"docid", *ROWID_NAMES}.isdisjoint(step.columns.folded)
    return gives_rowid and (bool(step.resolution) or trigger.fires_on("UPDATE"))


def failing_triggers(
    write: tree.Write, triggers: Sequence[Trigger], schema: Schema
) -> frozenset[str]:
    """Return the names of a write's triggers that may fail in a full-text index."""
    steps = [(trigger, step) for trigger in triggers for step in writes_of(trigger)]
    writes = [write, *(step for _, step in steps)]
    cleared = {step.target.name.folded for _, step in steps if isinstance(step, tree.Delete)}

    names = set()
    for trigger, step in steps:
        if step.target.name.folded in cleared or not may_repeat_rowid(step, trigger, schema):
            continue
        is_resolved = step.resolution in ("IGNORE", "REPLACE")
        if not is_resolved or _may_abort_instead(trigger, writes, schema):
            names.add(trigger.name)
    return frozenset(names)


def _may_abort_instead(trigger: Trigger, writes: Sequence[tree.Write], schema: Schema) -> bool:
    """Return whether OR ABORT, DO UPDATE or a foreign key action may override a step's resolution.

    `writes` has the statement, and then the steps of all its triggers.
    """
    if any(write.resolution == "ABORT" for write in writes):
        return True
    if trigger.fires_on("INSERT") and fold(trigger.table) == writes[0].target.name.folded:
        return False
    if any(isinstance(write, tree.Insert) and write.has_update for write in writes):
        return True

    table = schema.table(trigger.table)
    if table is None or not schema.enforces_foreign_keys:
        return False
    written = {write.target.name.folded for write in writes}
    return any(key.has_action and key.parent in written for key in table.foreign_keys)
