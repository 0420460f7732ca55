"""Protect the rows of a program that has foreign keys off, if the server enforces them.

A write that only breaks a key needs no check: the server refuses it.
But ON DELETE and ON UPDATE change rows silently.
"""

from __future__ import annotations

from collections.abc import Callable

from pyrqlite._engine.session import Session
from pyrqlite._plan.footprint import written_by_foreign_keys
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.io import Flow
from pyrqlite.errors import NotSupportedError


def expects_no_actions(session: Session, statement: Statement) -> bool:
    """Return whether this statement may start actions of foreign keys that the program does not expect.

    In `sqlite3` they are off by default, so migrations drop and rebuild tables without a PRAGMA.
    """
    wanted = session.state.foreign_keys
    if _dropped_table(statement) is not None:
        return session.mode.like_sqlite3 if wanted is None else not wanted
    return wanted is False and statement.kind is StatementKind.WRITE


def _dropped_table(statement: Statement) -> str | None:
    if statement.verb == "DROP":  # no other statement is parsed for this
        match statement.tree:
            case tree.Drop("table", name=name):
                return name.folded
    return None


def refuse_actions(
    statement: Statement, schema: Schema, is_true: Callable[[str], Flow[bool]]
) -> Flow[None]:
    """Raise NotSupportedError if foreign keys may change rows. `is_true` runs a query before the statement."""
    if (dropped := _dropped_table(statement)) is not None:
        children, parents = schema.tables.keys() - {dropped}, {dropped}
    else:
        written = written_by_foreign_keys(statement.text, schema)
        children, parents = written or set(), {*schema.tables}
        if written is None:
            children, parents = parents, {name.folded for name in statement.tree.walk(tree.Name)}
    for name in sorted(children & schema.tables.keys()):
        child = schema.tables[name]
        for key in child.foreign_keys:
            if key.parent not in parents or key.parent not in schema.tables:
                continue
            refers = " AND ".join(f"{quote_name(column)} NOTNULL" for column in key.columns)
            if isinstance(child.definition, tree.Unknown):
                refers = "1"  # any row may: the columns of the key are not known
            query = f"SELECT EXISTS (SELECT 1 FROM {quote_name(name)} WHERE {refers})"
            if (yield from is_true(query)):
                raise NotSupportedError(
                    f"the server enforces foreign keys, so this would reach the rows of {child.name}, which "
                    f"refer to {key.parent}: start rqlited without -fk to rebuild tables, and with it afterwards. "
                    "If you want to change these rows, execute PRAGMA foreign_keys = ON"
                )
