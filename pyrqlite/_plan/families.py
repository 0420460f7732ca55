"""Rows whose keys begin with that of their parent, as the lines of an order do."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pyrqlite._plan.covers import Cover, Layout
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema


class Family(NamedTuple):
    """A foreign key in the first columns of a unique key. So an index finds all children of a parent."""

    key: tuple[str, ...]  # sorted
    parent: str
    columns: Mapping[str, str]  # for each of the parent's, sorted, that of the child

    def parent_of(self, child: Cover) -> Cover:
        """Return the cover of the parent, given a cover by the key."""
        values = [child.values[self.key.index(name)] for name in self.columns.values()]
        return Cover(self.parent, tuple(self.columns), tuple(values))

    def siblings_of(self, child: Cover) -> Cover:
        """Return the cover of all children of that parent."""
        columns = tuple(sorted(self.columns.values()))
        return Cover(
            child.table, columns, tuple([child.values[self.key.index(n)] for n in columns])
        )


def families_of(layout: Layout, schema: Schema) -> list[Family]:
    """Return the families in which a table has the children."""
    return [*_families(layout, schema)]


def _families(layout: Layout, schema: Schema) -> Iterator[Family]:
    for reference in layout.table.foreign_keys:
        if (parent := schema.table(reference.parent)) is None:
            continue
        names = reference.parent_columns or [fold(each.name) for each in parent.primary_key]
        columns = dict(sorted(zip(names, reference.columns, strict=False)))
        for index in layout.table.unique_indexes:
            first = {fold(name or "") for name in index.columns[: len(columns)]}
            if (key := layout.key_of(index)) and {*reference.columns} == first < {*key}:
                yield Family(key, reference.parent, columns)
