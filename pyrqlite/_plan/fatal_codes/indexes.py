"""Find the full-text tables and R*Trees of a schema. All names are folded."""

from collections.abc import Mapping
from typing import NamedTuple

from pyrqlite._protocol.error_mapping import STALE_INDEX
from pyrqlite._protocol.sql_errors import fail_with_value
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.shadow_tables import FULL_TEXT_MODULES, RTREE_MODULES, options_of, shadow_names


class LooseIndex(NamedTuple):
    """An FTS4 or FTS5 table with external content or none."""

    name: str
    columns: tuple[str, ...]
    content: str = ""  # empty if it is contentless
    key: str = "rowid"  # the column of `content` that holds the rowid
    is_fts5: bool = True
    has_sizes: bool = True  # it has a `_docsize` table
    has_positions: bool = True  # otherwise, ranking reads the content
    has_trigrams: bool = False  # so LIKE and GLOB search it
    subtracts: bool = True  # removing an entry subtracts the given text's length from the totals

    @property
    def fail(self) -> str:
        """An SQL expression that raises StaleIndexError."""
        return fail_with_value(quote_string(STALE_INDEX + quote_name(self.name)))

    def shadow(self, suffix: str) -> str:
        """Return the SQL name of a shadow table."""
        return f"main.{quote_name(f'{self.name}_{suffix}')}"


class Indexes(NamedTuple):
    """The virtual tables that can return a fatal code."""

    full_text: frozenset[str] = frozenset()
    rtrees: frozenset[str] = frozenset()
    loose: Mapping[str, LooseIndex] = {}
    shadows: Mapping[str, str] = {}  # the virtual table of each shadow table


NO_INDEXES = Indexes()


def indexes_of(schema: Schema | None) -> Indexes:
    """Return a schema's indexes, or NO_INDEXES if it has none."""
    if schema is None:
        return NO_INDEXES
    indexes: Indexes = schema.keep(_find, schema)
    return indexes


def _find(schema: Schema) -> Indexes:
    full_text = set()
    rtrees = set()
    loose = {}
    shadows: dict[str, str] = {}
    for name, table in schema.tables.items():
        if table.kind != "virtual" or not isinstance(table.definition, tree.CreateVirtualTable):
            continue

        definition = table.definition
        shadows |= dict.fromkeys(shadow_names(definition) & schema.tables.keys(), name)
        if definition.module.folded in RTREE_MODULES:
            rtrees.add(name)
        elif definition.module.folded in FULL_TEXT_MODULES:
            full_text.add(name)
            if "content" in options_of(definition):
                loose[name] = _loose_index(definition, schema)

    if not (full_text or rtrees):
        return NO_INDEXES
    return Indexes(frozenset(full_text), frozenset(rtrees), loose, shadows)


def _loose_index(definition: tree.CreateVirtualTable, schema: Schema) -> LooseIndex:
    name = definition.name.folded
    options = options_of(definition)
    is_fts5 = definition.module.folded == "fts5"

    columns = definition.columns
    content = schema.table(fold(options["content"]))
    if not columns and content is not None:  # FTS4 then takes them from its content table
        columns = tuple(fold(column.name) for column in content.columns)

    return LooseIndex(
        name,
        columns,
        content=options["content"],
        key=options.get("content_rowid", "rowid"),
        is_fts5=is_fts5,
        has_sizes=f"{name}_docsize" in shadow_names(definition),
        has_positions="full".startswith(fold(options.get("detail", "full"))),
        has_trigrams=is_fts5 and "trigram" in fold(options.get("tokenize", "")),
        subtracts=is_fts5 and options.get("contentless_delete") != "1",
    )
