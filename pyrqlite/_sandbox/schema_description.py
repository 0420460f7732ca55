"""Describe a sandbox's schema after DDL, at a cost that depends on what has changed.

A migration needs the schema after each of its steps. The changes are found by comparing the rows of
sqlite_schema, not by following the DDL, so a ROLLBACK TO or a new sandbox needs no special care.

Each logged write keeps the schema that it was planned with. The schemas therefore share whatever has
not changed, or a migration would need memory in proportion to the square of its tables.
"""

import json
from collections.abc import ItemsView, Iterator, Mapping, Set, ValuesView
from dataclasses import replace
from math import isqrt
from typing import Any, NamedTuple

import apsw

from pyrqlite._plan.binding.lazy_schema_copy import PLACEHOLDER
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.planner_statistics import STATISTICS_TABLES
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import NAMED_SCHEMA_QUERIES, schema_from_rows

# Only a virtual table is a table without a page.
_ROWS = "SELECT tbl_name, type = 'table' AND rootpage = 0, sql, name, rowid FROM main.sqlite_schema"
# The schema reports the server's statistics tables, not the sandbox's.
_IGNORED = frozenset({PLACEHOLDER, *STATISTICS_TABLES})


class SchemaDescription(NamedTuple):
    """A schema with uncommitted DDL, and the state of the sandbox that it describes."""

    schema: Schema
    base: Schema  # the schema before the DDL
    rows: Set[tuple[Any, ...]] = frozenset()
    copied: Set[str] = frozenset()  # the tables and views of `base` that were put in the sandbox


def describe(
    sqlite: apsw.Connection, base: Schema, copied: Set[str], earlier: SchemaDescription | None
) -> SchemaDescription:
    """Describe the sandbox's tables and views, and those of `base` that were never `copied` there."""
    if earlier is None or earlier.base is not base:
        earlier = SchemaDescription(base, base)

    rows = set(sqlite.execute(_ROWS))
    changed_rows = rows ^ earlier.rows
    # A virtual table decides whether other tables are its shadow tables.
    if any(is_virtual for _, is_virtual, *_ in changed_rows):
        changed_rows |= rows

    # A table can have been copied and dropped since the last description.
    names = {fold(table) for table, *_ in changed_rows} | (copied ^ earlier.copied)
    names -= _IGNORED
    part = _describe_part(sqlite, base, copied, names)

    old = earlier.schema
    is_shared = old is not base  # the first schema may be cached for long, so it gets plain dicts
    schema = replace(
        part,
        objects=with_changes(old.objects, names, part.objects, is_shared=is_shared),
        tables=with_changes(old.tables, names, part.tables, is_shared=is_shared),
        views=with_changes(old.views, names, part.views, is_shared=is_shared),
        triggers=with_changes(old.triggers, names, part.triggers, is_shared=is_shared),
        tracked=base.tracked,
    )
    return SchemaDescription(schema, base, rows, copied)


def _describe_part(
    sqlite: apsw.Connection, base: Schema, copied: Set[str], names: Set[str]
) -> Schema:
    """Return a schema with only the named tables and views."""
    values = {"names": json.dumps(sorted(names))}
    texts = [sqlite.execute(query, values).get for query in NAMED_SCHEMA_QUERIES]

    known = Schema(
        tables=_only(base.tables, names),
        views=_only(base.views, names),
        triggers=_only(base.triggers, names),
        objects=_only(base.objects, names),
    )
    return schema_from_rows(texts, known, kept=known.objects.keys() - copied)


def _only[T](by_name: Mapping[str, T], names: Set[str]) -> dict[str, T]:
    return {name: by_name[name] for name in sorted(names) if name in by_name}


class _Overlay[T](Mapping[str, T]):
    """Like a read-only `ChainMap` of two dicts, but about ten times as fast to iterate over."""

    def __init__(self, base: dict[str, T], changes: dict[str, T]) -> None:
        self.base = base
        self.changes = changes
        self._length = len(base) + sum(name not in base for name in changes)

    def __getitem__(self, name: str) -> T:
        return self.changes[name] if name in self.changes else self.base[name]

    def __contains__(self, name: object) -> bool:
        return name in self.base or name in self.changes

    def __iter__(self) -> Iterator[str]:
        return iter(self.base | self.changes)

    def __len__(self) -> int:
        return self._length

    def items(self) -> ItemsView[str, T]:
        return (self.base | self.changes).items()

    def values(self) -> ValuesView[T]:
        return (self.base | self.changes).values()


def with_changes[T](
    old: Mapping[str, T], names: Set[str], new: Mapping[str, T], *, is_shared: bool
) -> Mapping[str, T]:
    """Return `old`, with the entries for `names` replaced by the entries of `new`.

    The result is a plain dict unless `is_shared` is true.
    """
    if isinstance(old, _Overlay):
        base = old.base
        changes = {name: value for name, value in old.changes.items() if name not in names}
    else:
        base = old if isinstance(old, dict) else dict(old)
        changes = {}
    changes.update(new)

    removed = [name for name in names if name in base and name not in new]
    if is_shared and not removed and len(changes) <= isqrt(len(base)):
        return _Overlay(base, changes) if changes else base

    merged = base | changes
    for name in removed:
        del merged[name]
    return merged
