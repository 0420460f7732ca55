"""Recognize an INSERT into an FTS5 index that can fail only on a duplicate rowid.

FTS5 accepts any value, and has neither triggers nor foreign keys. Whether the statement compiles,
and whether the index can generate rowids, is left to its first run on the server.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import Operand, operand_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Schema, written_table
from pyrqlite._sql.statement import Statement

# FTS5 also accepts abbreviations, and later versions may add options.
_KNOWN_OPTIONS = {
    "columnsize",
    "content",
    "content_rowid",
    "contentless_delete",
    "contentless_unindexed",
    "detail",
    "locale",
    "prefix",
    "tokendata",
    "tokenize",
}
_BUILTIN_TOKENIZERS = ("ascii", "trigram", "unicode61")


class SearchInsert(NamedTuple):
    """An `INSERT ... VALUES` of parameters and literals into an FTS5 index."""

    name: str  # the index's folded name
    tables: frozenset[str]  # the index, and the shadow tables that hold its rowids
    rowcount: int  # for each parameter set
    rowids: list[Operand]  # empty if FTS5 generates them
    unique_table: str | None  # the shadow table that may reject one of `rowids`


def search_insert(statement: Statement, schema: Schema | None) -> SearchInsert | None:
    """Describe such an INSERT, or return None for any other statement."""
    insert = statement.tree
    table = written_table(statement, schema)
    if schema is None or table is None or not isinstance(insert, tree.Insert):
        return None
    if not insert.rows or insert.returning or insert.resolution == "IGNORE":
        return None

    index = table.definition
    if not isinstance(index, tree.CreateVirtualTable) or index.module.folded != "fts5":
        return None

    name = fold(table.name)
    rowids = _given_rowids(insert, name)
    if rowids is None or not _accepts_any_value(index.options):
        return None

    # Only the content table rejects duplicates. A contentless index may ignore REPLACE.
    shadows = [f"{name}_docsize"]
    unique_table = None
    has_own_content = "content" not in index.options
    if has_own_content or "contentless_unindexed" in index.options:
        content = f"{name}_content"
        shadows.append(content)
        replaces = has_own_content and insert.resolution == "REPLACE"
        if rowids and not replaces and content in schema.tables:
            unique_table = content

    # An application's index or trigger on a shadow table can reject any row.
    if any(len(schema.objects.get(shadow, ())) > 1 for shadow in shadows):
        return None
    return SearchInsert(name, frozenset({name, *shadows}), len(insert.rows), rowids, unique_table)


def _given_rowids(insert: tree.Insert, index_name: str) -> list[Operand] | None:
    """Return the rowids of the new rows, or None if the INSERT has an expression or a command."""
    # A value for the column with the index's name is a command. `oid` may be an ordinary column.
    columns = insert.columns.folded if insert.columns else ()
    special = [name for name in columns if name in ROWID_NAMES or name == index_name]
    if special not in ([], ["rowid"]) or index_name in special:
        return None

    rowid_position = columns.index("rowid") if special else None
    rowids = []
    for row in insert.rows:
        for position, item in enumerate(row.items):
            operand = operand_of(item)
            if position == rowid_position:
                if operand is None:
                    return None
                rowids.append(operand)
            elif operand is None and not isinstance(item, tree.Literal):
                return None
    return rowids


def _accepts_any_value(options: Mapping[str, str]) -> bool:
    """Return whether the options are known. An extension's tokenizer may reject a document."""
    if not _KNOWN_OPTIONS.issuperset(options):
        return False

    for word in fold(options.get("tokenize", "")).split():
        tokenizer = word.strip("'")
        if tokenizer != "porter":  # which wraps the next tokenizer
            return tokenizer in _BUILTIN_TOKENIZERS
    return True
