"""Find the statements that use a built-in function or collation which an extension of the server has replaced.

An extension may redefine `lower()`, LIKE or NOCASE, for example. The client's SQLite still has the originals. So
it would run such a statement without an error, and might return something else than the server.
"""

from __future__ import annotations

from pyrqlite._plan.plan import Plan
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema


def used_override(plan: Plan, overridden: frozenset[str]) -> str | None:
    """Return one of the `overridden` names that a statement may use; None if it uses none.

    Uses in the definitions of its tables, indexes, views and triggers count too. The names are in lower case.
    """
    if not overridden or plan.schema is None:
        return None
    used = operations_in(plan.statement.tree)
    for name in plan.used_names | plan.rw_sets.wide.tables:
        used |= plan.schema.keep(_operations_of, plan.schema, name)
    return min(used & overridden, default=None)


def _operations_of(schema: Schema, name: str) -> set[str]:
    nodes: list[tree.AstNode | None] = [each.definition for each in schema.triggers_on(name)]
    if table := schema.table(name):
        nodes += [table.definition, *(index.definition for index in table.indexes)]
    elif view := schema.view(name):
        nodes.append(view.definition)
    return set[str]().union(*(operations_in(node) for node in nodes if node))


def operations_in(root: tree.AstNode) -> set[str]:
    """Return the functions, operators and collations in a node, folded."""
    found = set()
    for node in root.walk(tree.AstNode):
        match node:
            case tree.FunctionCall(word) | tree.Like(operator=word) | tree.Binary(operator=word):
                found.add(word.lower())
            case tree.Collate(_, name) | tree.Collation(name):
                found.add(name.folded)
            case tree.Unknown(names=names):
                found.update(name.folded for name in names)
    return found
