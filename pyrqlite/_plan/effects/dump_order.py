"""Recognise a dump that inserts child rows before their parents, and so only works with foreign keys off.

`iterdump` of sqlite3 writes the tables in the order of their names, each with its rows, and has no PRAGMA.
SQLite loads that, since its foreign keys are off by default. On a server that enforces them it would fail,
unless the caller turns them off for the script.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind


def filled_before_parents(statements: Sequence[Statement]) -> list[str]:
    """Return the tables that have foreign keys, if a dump may insert a row before its parent; else [].

    The names are folded. A script counts as a dump only if it does nothing but create objects and fill its own
    new tables. No ON DELETE or ON UPDATE can run in it, so turning foreign keys off changes no row.
    """
    if not any(each.verb == "CREATE" for each in statements):
        return []
    parents: dict[str, set[str]] = {}  # of each new table
    needed: set[str] = set()  # the parents of the rows so far
    is_early = has_triggers = False
    for statement in statements:
        match node := statement.tree:
            case tree.CreateTable(if_not_exists=False, name=name) if not _replaces(node):
                parents[name.folded] = {
                    key.parent.folded for key in node.walk(tree.ForeignKeyClause)
                }
                is_early |= name.folded in needed
            case tree.Insert() | tree.Delete() if node.target.name.folded.startswith("sqlite_"):
                continue
            case tree.Insert(resolution="", target=tree.Target(name)) if (
                name.folded in parents and not (node.upserts or has_triggers)
            ):
                is_early |= name.folded in needed
                needed |= parents[name.folded]
            case tree.CreateTrigger():
                has_triggers = True
            case tree.CreateIndex() | tree.CreateView():
                continue
            case _ if statement.kind is not StatementKind.EMPTY and statement.verb != "ANALYZE":
                return []
    return [name for name, own in parents.items() if own and is_early]


def _replaces(table: tree.CreateTable) -> bool:
    return any(getattr(each, "resolution", "") == "REPLACE" for each in table.walk(tree.Constraint))
