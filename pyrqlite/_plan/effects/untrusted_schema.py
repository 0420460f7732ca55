"""Emulate `PRAGMA trusted_schema = OFF` for the views and triggers that run on the server.

SQLite then lets them use only the virtual tables and functions that are flagged as innocuous.
"""

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.used_tables import reach
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql import tree
from pyrqlite._sql.functions import SANDBOX_FUNCTIONS
from pyrqlite._sql.identifiers import words
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import JSON_TABLES

# SQL cannot ask for a module's flag, so the modules of other extensions count as unsafe.
_INNOCUOUS_MODULES = words("fts3 fts4 fts5 generate_series geopoly rtree rtree_i32").union(
    JSON_TABLES
)


class StoredUses(NamedTuple):
    """What a statement's views and triggers use."""

    unsafe_tables: Sequence[str]
    functions: frozenset[str]  # except those that are innocuous on every server


def may_run_stored_sql(statement: Statement) -> bool:
    """Return whether a statement is of a kind that may run a view or trigger."""
    root = statement.tree
    if isinstance(root, tree.Query | tree.CreateTableAs):
        return root.has(tree.TableRef)
    return statement.is_dml


def stored_uses(statement: Statement, schema: Schema) -> StoredUses:
    """Return what the views and triggers that a statement may run use."""
    return schema.keep_for(_stored_uses, statement)


def refuse_unsafe_tables(statement: Statement, schema: Schema) -> None:
    """Raise SQLite's error if a view or trigger uses a virtual table that is not innocuous."""
    if tables := stored_uses(statement, schema).unsafe_tables:
        raise statement_error(f'unsafe use of virtual table "{tables[0]}"')


def _stored_uses(statement: Statement, schema: Schema) -> StoredUses:
    definitions = reach(statement, schema).definitions if may_run_stored_sql(statement) else []

    tables = []
    functions: set[str] = set()
    for definition in definitions:
        functions.update(call.function for call in definition.walk(tree.FunctionCall))
        functions.update(like.operator.lower() for like in definition.walk(tree.Like))
        ctes = {cte.name.folded for cte in definition.walk(tree.CTE)}
        for node in definition.walk(tree.AstNode):
            if not isinstance(node, tree.Target | tree.TableRef) or node.name.folded in ctes:
                continue
            if _is_unsafe(node, schema):
                tables.append(node.name.name.text)
    return StoredUses(tables, frozenset(functions - SANDBOX_FUNCTIONS))


def _is_unsafe(table: tree.Target | tree.TableRef, schema: Schema) -> bool:
    name = table.name.folded
    if name in schema.tables:
        definition = schema.tables[name].definition
        if not isinstance(definition, tree.CreateVirtualTable):
            return False
        return definition.module.folded not in _INNOCUOUS_MODULES

    # Any other name is a module's own table, or does not exist.
    is_call = isinstance(table, tree.TableRef) and table.arguments is not None
    is_module = is_call or name.startswith("pragma_")
    return is_module and name not in schema.views and name not in _INNOCUOUS_MODULES
