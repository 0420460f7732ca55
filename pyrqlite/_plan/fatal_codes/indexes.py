"""Find the full-text tables and R*Trees of a schema."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from pyrqlite._protocol.error_mapping import STALE_INDEX
from pyrqlite._protocol.sql_errors import fail_with_value
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.shadow_tables import options_of, own_suffixes
from pyrqlite._sql.statement import parse


@dataclass(frozen=True, order=True)
class Index:
    """A full-text table or R*Tree. The names of its module and columns are folded."""

    name: str
    module: str
    columns: tuple[str, ...]
    suffixes: frozenset[str]  # of its shadow tables
    options: Mapping[str, str] = field(compare=False)

    @property
    def is_loose(self) -> bool:
        """Whether it has external content or none."""
        return "content" in self.options

    @property
    def fail(self) -> str:
        """An SQL expression that raises StaleIndexError."""
        return fail_with_value(quote_string(STALE_INDEX + quote_name(self.name)))

    def shadow(self, suffix: str) -> str:
        """Return the SQL name of a shadow table."""
        return f"main.{quote_name(f'{self.name}_{suffix}')}"


def indexes_of(schema: Schema | None) -> Mapping[str, Index]:
    """Return a schema's indexes by folded name."""
    indexes: Mapping[str, Index] = schema.keep(_of_schema, schema) if schema else {}
    return indexes


def full_text_of(schema: Schema | None) -> Mapping[str, Index]:
    """Return those of a schema's indexes that are full-text tables."""
    return {name: index for name, index in indexes_of(schema).items() if "fts" in index.module}


def _of_schema(schema: Schema) -> Mapping[str, Index]:
    return find_indexes(table.sql for table in schema.tables.values() if table.kind == "virtual")


def find_indexes(definitions: Iterable[str]) -> Mapping[str, Index]:
    """Return the indexes that these CREATE statements define, by folded name."""
    indexes = {}
    for table in (parse(sql).tree for sql in definitions):
        if isinstance(table, tree.CreateVirtualTable) and (suffixes := own_suffixes(table)):
            indexes[table.name.folded] = Index(
                table.name.name.text,
                table.module.folded,
                table.columns,
                suffixes,
                options_of(table),
            )
    return indexes
