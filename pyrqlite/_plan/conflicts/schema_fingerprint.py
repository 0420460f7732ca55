"""Build the SQL that checks whether the definitions that a plan relies on are still those in the database.

Other programs change the schema without updating the driver's version table. Without this check, a write planned
for an old schema could miss a new trigger, index or cascade.

SQLite's `schema_version` would tell, but nodes count it differently. The texts in `sqlite_schema` are the same on
every node and at every replay. SQLite has no hash function, so the texts themselves are sent: only those of the
tables that are used.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import reach
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_string
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.schema_queries import SIZE_OF_TABLES, ActionSearch
from pyrqlite._sql.statement import Statement

# It stands for bytes that are not UTF-8, so such a text is never equal to the stored one.
_REPLACEMENT = "\ufffd"
# Before a name, it stands for the foreign keys with actions that refer to this table. No name has a NUL.
CHILDREN_OF = "\0"
# Of the name of a trigger of the driver, up to the end of its digest.
_OWN_NAME_LENGTH = len(INTERNAL_PREFIX) + 16


class Fingerprint(NamedTuple):
    """A condition in SQL that is true if definitions have changed, and its parameters."""

    differs: str
    values: tuple[str | int, ...]


def used_names(statement: Statement, schema: Schema, written: frozenset[str]) -> frozenset[str]:
    """Return the tables and views, folded, whose definitions a statement may depend on.

    `written` are the tables that it writes. Its own target counts even if the schema lacks it.
    """
    node = statement.tree
    named = names_in(node).union(*map(names_in, reach(statement, schema).definitions))
    found = {name for name in named | written if name in schema.tables or name in schema.views}
    if isinstance(node, tree.Write):
        found.add(node.target.name.folded)
    elif isinstance(node, tree.AlterTable):
        found.add(node.name.folded)
    elif isinstance(node, tree.Pragma) and node.name.folded == "foreign_key_check":
        found |= {fold(node.argument or "")} & schema.tables.keys()
    return frozenset(name for name in found if not name.startswith(("sqlite_", INTERNAL_PREFIX)))


def definition_of(schema: Schema, name: str) -> set[str]:
    """Return the SQL that a used name stands for. The driver's own triggers change no result."""
    if not name.startswith(CHILDREN_OF):
        return {text for text in schema.texts_of(name) if not text.startswith(INTERNAL_PREFIX)}
    parent = name.removeprefix(CHILDREN_OF)
    return {
        table.sql
        for table in map(schema.tables.__getitem__, schema.children_of(parent))
        if any(key.parent == parent and key.has_action for key in table.foreign_keys)
    }


def fingerprint(schema: Schema, names: frozenset[str]) -> Fingerprint:
    """Return the fingerprint of these tables and views, with their indexes and triggers."""
    found: Fingerprint = schema.keep(_fingerprint, schema, names)
    return found


def _fingerprint(schema: Schema, names: frozenset[str]) -> Fingerprint:
    parents = {name for name in names if name.startswith(CHILDREN_OF)}
    names -= parents
    tables = sorted(name for name in names if _REPLACEMENT not in "".join(schema.texts_of(name)))
    texts = [text for name in tables for text in schema.texts_of(name)]
    own = [text for text in texts if text.startswith(INTERNAL_PREFIX)]  # known by their names
    # Each node runs VACUUM when it likes, which drops a last semicolon from the comment after an index.
    values: tuple[str | int, ...] = tuple(text.rstrip(";") for text in texts if text not in own)
    # The server compiles this for each write, and each call and parameter adds to that.
    is_known = f"rtrim(sql, ';') IN ({','.join('?' * len(values))})"
    if own:
        # The names of a table's triggers begin alike. For a list of three or more, SQLite would make an index.
        starts = _literals(sorted({name[:_OWN_NAME_LENGTH] for name in own}))
        is_known = f"substr(name, 1, {_OWN_NAME_LENGTH}) IN ({starts}) OR {is_known}"
    differs = one_line(f"""
        (
            -- Each known definition counts 1. An unknown one outweighs them all.
            SELECT total(iif({is_known}, 1, 1e9))
            FROM main.sqlite_schema
            WHERE tbl_name COLLATE NOCASE IN ({_literals(tables)}) AND sql IS NOT NULL
        ) != {len(texts)}
    """)
    if schema.enforces_foreign_keys:
        # Any table may have become a child of a written one. To send all definitions would cost too much.
        differs = f"{differs} OR ({SIZE_OF_TABLES}) != ?"
        values = (*values, schema.size_of_tables)
    if parents and (actions := _new_actions(schema, parents)):
        differs, values = f"{differs} OR {actions.differs}", (*values, *actions.values)
    return Fingerprint(differs, values)


def _literals(names: Iterable[str]) -> str:
    return ",".join(map(quote_string, names))


def _new_actions(schema: Schema, parents: set[str]) -> Fingerprint | None:
    """Return the condition that an unknown table may have CASCADE or SET for one of these parents.

    The size would not tell: RESTRICT is as long as SET NULL. A new key without an action can only fail a write.
    """
    search = ActionSearch(parents)
    known = [table.sql for table in schema.tables.values() if search.may_find(table.sql)]
    if any(_REPLACEMENT in text for text in known):
        return None
    differs = one_line(f"""
        EXISTS (
            SELECT 1 FROM main.sqlite_schema
            WHERE type = 'table' AND sql NOT IN ({",".join("?" * len(known))})
                AND ({" OR ".join(["lower(sql) GLOB ?"] * len(search.globs))})
        )
    """)
    return Fingerprint(differs, (*known, *search.globs))
