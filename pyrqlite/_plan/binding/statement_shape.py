"""Syntactic checks on statements.

These checks need no schema, so callers can use them to decide whether to load it. A statement that
the driver cannot parse is a `tree.Unknown`, which exposes little more than the names it contains.
"""

from collections.abc import Collection
from itertools import pairwise

from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind


def may_insert_into(statement: Statement, tables: Collection[str]) -> bool:
    """Return whether the statement may insert into any of `tables` (folded names)."""
    match statement.tree:
        case tree.Insert(target=target):
            return target.name.folded in tables
        case tree.Unknown(names=names) if statement.kind is StatementKind.WRITE:
            return any(name.folded in tables for name in names)
    return False


def ends_with_returning(statement: Statement) -> bool:
    """Return whether RETURNING is the last clause of a write."""
    node = statement.tree
    if not isinstance(node, tree.Write) or node.returning is None:
        return False
    return node.returning.stop == node.stop


def begins_with_cte(statement: Statement) -> bool:
    """Return whether the statement begins with WITH."""
    return isinstance(statement.tree, tree.Write | tree.Query) and statement.tree.with_ is not None


def ignores_schema(statement: Statement) -> bool:
    """Return whether a statement can be planned without the schema.

    This is true for PRAGMAs, and for parsed DDL other than CREATE TABLE ... AS.
    """
    if statement.kind is StatementKind.DDL:
        return not isinstance(statement.tree, tree.CreateTableAs | tree.Unknown)
    return statement.kind is StatementKind.PRAGMA


def dropped_table(statement: Statement) -> str | None:
    """Return the folded name in a DROP TABLE; None for other statements."""
    if statement.verb == "DROP":  # avoids parsing other statements
        match statement.tree:
            case tree.Drop("table", name=name):
                return name.folded
    return None


def runs_stored_sql(statement: Statement, *, has_foreign_keys: bool) -> bool:
    """Return whether DDL may fire triggers, or run CHECK constraints on existing rows."""
    if dropped_table(statement):
        return has_foreign_keys
    if statement.verb != "ALTER" or not isinstance(statement.tree, tree.AlterTable):
        return False
    return statement.tree.action in ("ADD COLUMN", "ADD CONSTRAINT")


def only_adds(ddl: Statement) -> bool:
    """Return whether DDL is CREATE or ADD COLUMN, which affect only the tables they name."""
    node = ddl.tree
    if isinstance(node, tree.AlterTable):
        return node.action == "ADD COLUMN"
    return isinstance(node, tree.Create)


def resolution(statement: Statement) -> str:
    """Return the statement's conflict resolution, such as "IGNORE", or an empty string.

    If the write could not be parsed, only FAIL and ROLLBACK are detected.
    """
    match statement.tree:
        case tree.Insert(resolution=resolution) | tree.Update(resolution=resolution):
            return resolution
        case tree.Unknown(names=names) if statement.kind is StatementKind.WRITE:
            words = (name.text.upper() for name in names if not name.quote)
            for before, word in pairwise(words):
                if before == "OR" and word in ("FAIL", "ROLLBACK"):
                    return word
    return ""
