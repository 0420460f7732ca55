"""Let the schemas after each DDL statement of a transaction share what has not changed.

Each logged write keeps the schema that it was planned with. With a full copy for each, a migration
would need memory in proportion to the square of its tables.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from math import isqrt
from typing import Any, TypeVar

from pyrqlite._sql.schema import Schema, SchemaObject

T = TypeVar("T")


def sharing_with(earlier: Schema, schema: Schema) -> Schema:
    """Return `schema`, with the tables, views and triggers of `earlier` where they are the same."""
    same = {
        name
        for name, group in schema.objects.items()
        if _is_same(group, earlier.objects.get(name, ()))
    }

    # Creating a virtual table can turn another table into its shadow table.
    for name, table in schema.tables.items():
        known = earlier.tables.get(name)
        if known is None or known.kind != table.kind:
            same.discard(name)

    return replace(
        schema,
        objects=_shared(earlier.objects, schema.objects, same),
        tables=_shared(earlier.tables, schema.tables, same),
        views=_shared(earlier.views, schema.views, same),
        triggers=_shared(earlier.triggers, schema.triggers, same),
    )


def _is_same(group: Sequence[SchemaObject], other: Sequence[SchemaObject]) -> bool:
    if group is other:
        return True
    return group == other and all(
        (one.place, one.pinned_sql) == (two.place, two.pinned_sql)
        for one, two in zip(group, other, strict=True)
    )


def _shared(earlier: Mapping[str, T], new: Mapping[str, T], same: Set[str]) -> Mapping[str, T]:
    """Return `new` as a few changes on top of a dict that `earlier` uses too, or as a new dict."""
    values = {
        name: earlier.get(name, value) if name in same else value for name, value in new.items()
    }

    base: Any = earlier.maps[-1] if isinstance(earlier, ChainMap) else earlier
    changes = {name: value for name, value in values.items() if base.get(name) is not value}
    if len(changes) > isqrt(len(values)) or not base.keys() <= values.keys():
        return values
    return ChainMap(changes, base)
