"""Find the schema after a script's DDL without running the script on the server again.

A dry run repeats the script so far, so one after each DDL statement would take quadratic time. The
first dry run is still needed, because the cached schema may lack another client's tables. A sandbox
then continues from its result.
"""

from collections.abc import Sequence, Set
from dataclasses import replace

from pyrqlite._plan.binding.statement_shape import ignores_schema
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transaction.workspace.workspace import take_sandbox

# These may change the schema in ways that the driver cannot predict.
_OPAQUE_KINDS = (StatementKind.MAINTENANCE, StatementKind.UNKNOWN)


def predict_schema(
    before: Schema, statements: Sequence[Statement], capabilities: Capabilities
) -> Schema | None:
    """Return the schema after `statements`, or None if only the server can determine it."""
    if capabilities.overridden:
        return None
    # An extension's function can add a column.
    if any(statement.may_write or statement.kind in _OPAQUE_KINDS for statement in statements):
        return None

    ddl = [statement for statement in statements if statement.kind is StatementKind.DDL]
    if not all(map(ignores_schema, ddl)):
        return None

    altered = set()
    for statement in ddl:
        match statement.tree:
            case tree.AlterTable(name=name) | tree.Drop(kind="table", name=name):
                altered.add(name.folded)
            case tree.Drop(name=name) if before.owners.get(name.folded) in before.tracked:
                return None  # some of the table's capture triggers may be dropped too

    try:
        sandbox = take_sandbox(before, capabilities.encoding, None)
        for statement in ddl:
            sandbox.define(statement, is_accepted=True)
        after = sandbox.describe()
    except NeedsServer:
        return None

    return _with_capture_triggers(after, before, before.tracked.keys() - altered)


def _with_capture_triggers(after: Schema, before: Schema, tables: Set[str]) -> Schema:
    """Copy the driver's triggers on `tables` from `before`, because a sandbox lacks them.

    Otherwise, they would not be the newest after a renewal, and feeds would reload their table.
    Feeds reload an altered table anyway.
    """
    objects = dict(after.objects)
    for name in tables & before.objects.keys() & objects.keys():
        present = {entry.name for entry in objects[name]}
        missing = [entry for entry in before.objects[name] if entry.name not in present]
        objects[name] = [*objects[name], *missing]
    return replace(after, objects=objects)
