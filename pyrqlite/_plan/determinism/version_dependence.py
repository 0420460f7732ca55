"""Find the statements whose effect depends on the query plan, and so on the version of SQLite."""

from __future__ import annotations

from pyrqlite._plan.binding.column_values import constant_rows, has_subquery
from pyrqlite._plan.binding.used_tables import reach
from pyrqlite._plan.determinism.row_order.statistics_use import has_fixed_rows
from pyrqlite._sql import tree
from pyrqlite._sql.analyze import analyzes
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement

_VERSION_FUNCTIONS = ("sqlite_version", "sqlite_source_id")


def order_dependence(statement: Statement, schema: Schema) -> str | None:
    """Return why two versions could store different rows for a statement, or None."""
    root = statement.tree
    if analyzes(statement):
        return "gathers statistics"
    if not isinstance(root, tree.Write | tree.CreateTableAs):
        return None

    triggers = reach(statement, schema).triggers
    places: dict[str, tree.AstNode] = {"reads": root}
    places |= {f"fires trigger {each.name}, which reads": each.definition for each in triggers}
    for place, node in places.items():
        if _reads_rows(node):
            return f"{place} other rows in an order that depends on the version"
        if any(call.function in _VERSION_FUNCTIONS for call in node.walk(tree.FunctionCall)):
            return f"{place} the version"

    # The order in which triggers fire is safe only if each firing write has its rows fixed.
    steps = [root, *(step for trigger in triggers for step in trigger.definition.children())]
    writes = [step for step in steps if isinstance(step, tree.Write)]
    for trigger in triggers:
        table = schema.table(trigger.table)
        firing = [write for write in writes if write.target.name.folded == fold(trigger.table)]
        if not (table and firing and all(has_fixed_rows(write, table) for write in firing)):
            return f"fires trigger {trigger.name} in an order that depends on the version"
    return None


def _reads_rows(node: tree.AstNode) -> bool:
    if constant_rows(node) is not None:  # the driver has listed them
        return False
    return has_subquery(node) or node.has(tree.From)
