"""Detect dumps that insert child rows before their parents, and so need foreign keys off.

sqlite3's `iterdump` emits tables and their rows in alphabetical order, with no PRAGMA. SQLite can
load such a dump because foreign keys are off by default. On a server that enforces foreign keys,
the caller must turn them off for the script.
"""

from collections.abc import Sequence

from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind


def filled_before_parents(statements: Sequence[Statement]) -> list[str]:
    """Return the folded names of a dump's child tables if the dump needs foreign keys off.

    This is the case if it may insert a child row before the parent row. Return [] for any other
    script.

    A script counts as a dump if it only creates objects and fills the tables it created. Such a
    script cannot invoke ON DELETE or ON UPDATE actions, so turning foreign keys off does not change
    the resulting data.
    """
    if not any(statement.verb == "CREATE" for statement in statements):
        return []

    parents: dict[str, set[str]] = {}  # the parent tables of each new table
    needed: set[str] = set()  # the tables referenced by the rows inserted so far
    has_child_before_parent = False
    has_triggers = False

    for statement in statements:
        node = statement.tree
        match node:
            case tree.CreateTable(if_not_exists=False, name=name):
                if "REPLACE" in tree.resolutions(node):
                    return []
                keys = node.walk(tree.ForeignKeyClause)
                parents[name.folded] = {key.parent.folded for key in keys}
                if name.folded in needed:
                    has_child_before_parent = True
            case tree.Insert() | tree.Delete() if node.target.name.folded.startswith("sqlite_"):
                continue
            case tree.Insert(resolution="", target=tree.Target(name)):
                if name.folded not in parents or node.upserts or has_triggers:
                    return []
                if name.folded in needed:
                    has_child_before_parent = True
                needed |= parents[name.folded]
            case tree.CreateTrigger():
                has_triggers = True
            case tree.CreateIndex() | tree.CreateView():
                continue
            case _ if statement.kind is not StatementKind.EMPTY and statement.verb != "ANALYZE":
                return []

    if not has_child_before_parent:
        return []
    return [name for name, referenced in parents.items() if referenced]
