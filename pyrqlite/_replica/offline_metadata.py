"""What a replica stores about its cluster, so that a program can start while no node answers.

The driver and the ORMs ask for the schema and the server's version when they connect. Without stored answers they
would fail before their first read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pyrqlite._fork_safety import cached_property
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import schema_from_rows

# What the driver, SQLAlchemy, Django and the usual PRAGMAs of programs ask when they connect. The answers depend on
# the server, and not on the data. Each has the text that the download sends for it.
SERVER_QUERIES = {
    text.lower(): text
    for text in (
        CAPABILITIES_QUERY,
        "SELECT sqlite_version()",
        "SELECT sqlite_version(), (SELECT json_group_array(DISTINCT lower(name)) FROM pragma_function_list)",
        "SELECT sqrt(1)",
        "PRAGMA foreign_keys",
        "PRAGMA journal_size_limit",
        "PRAGMA mmap_size",
    )
} | {"pragma journal_mode": "SELECT * FROM pragma_journal_mode"}

# The arguments of a `WireResult`, by the keys of SERVER_QUERIES.
ServerMetadata = Mapping[str, Sequence[Any]]


def metadata_of(results: Sequence[WireResult]) -> ServerMetadata:
    """Return the results of SERVER_QUERIES in a form for JSON."""
    fields = ((each.columns, each.types, each.values, None, 0, each.error) for each in results)
    return dict(zip(SERVER_QUERIES, fields, strict=False))


@dataclass
class StoredDatabase:
    """The schema and the server's answers, as of the last download."""

    number: int
    schema_texts: Sequence[str]  # its answers to SCHEMA_QUERIES
    metadata: ServerMetadata

    @cached_property
    def schema(self) -> Schema:
        """The schema of the cluster, also of the tables that the replica lacks."""
        return schema_from_rows(self.schema_texts)

    def result_of(self, text: str) -> WireResult | None:
        """Return the result of one of SERVER_QUERIES; None for any other text."""
        fields = self.metadata.get(text.lower())
        return None if fields is None else WireResult(*fields)
