"""Find out whether DDL has anything to do, without a write."""

from __future__ import annotations

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_text
from pyrqlite._sql.statement import Statement


def no_effect_query(statement: Statement) -> str | None:
    """Return a query that is true if DDL with IF [NOT] EXISTS has nothing to do; None for other statements."""
    if statement.verb not in ("CREATE", "DROP"):
        return None
    match statement.tree:
        case tree.Create(if_not_exists=True, kind=kind, name=tree.ObjectName(None, name)):
            return f"SELECT EXISTS ({_objects_named(name)} AND type = {quote_text(kind)})"
        case tree.Drop(if_exists=True, name=tree.ObjectName(None, name)):
            return f"SELECT NOT EXISTS ({_objects_named(name)})"
    return None


def _objects_named(name: tree.Name) -> str:
    return f"SELECT 1 FROM sqlite_schema WHERE name = {quote_text(name.text)} COLLATE NOCASE"
