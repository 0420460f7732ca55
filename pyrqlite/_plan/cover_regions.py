"""The regions that change if the rows of a cover do."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._plan.access import MOST_KEYS
from pyrqlite._plan.covers import Cover, Layout, Row
from pyrqlite._plan.regions import BUCKET_MASK, Partition, Region
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Table


def regions_of(layout: Layout, cover: Cover, rows: Sequence[Row]) -> set[Region]:
    """Return the read set of a cover with these rows.

    A row that enters it changes the region of one of its values. Any other change is one of a row's key region.
    """
    whole, key = {Region.whole_table(layout.name)}, layout.by_key
    if key is None or len(rows) > MOST_KEYS or not (partitions := _entrances(layout, key, cover)):
        return whole
    given = dict(zip(cover.columns, cover.values, strict=True))
    found = {each.region_of([given[name] for name in each.names]) for each in partitions}
    if partitions[0] is not key:
        places = [*map(layout.columns.index, key.names)]
        found |= {key.region_of([row[place] for place in places]) for row in rows}
    if None in found:
        return whole
    return {*filter(None, found), key.unspecified, *[each.unspecified for each in partitions]}


def _entrances(layout: Layout, key: Partition, cover: Cover) -> list[Partition]:
    """Return partitions of which one notes any row that enters a cover; none if a row may enter unnoted."""
    columns = {*cover.columns}
    if columns.issuperset(key.names):
        return [key]
    # A row may enter by an UPDATE of any one column. That of a key has unspecified rows.
    found: list[Partition] = []
    unwatched = columns.difference(key.names)
    for each in layout.lookups:
        if columns.issuperset(each.names) and not (found and unwatched.isdisjoint(each.names)):
            found.append(each)
            unwatched.difference_update(each.names)
    return [] if unwatched else found


def cover_of_keys(table: Table, keys: range) -> tuple[Cover, set[Region]]:
    """Return the rows with these rowids, and the regions that change if one appears."""
    assert table.rowid_column is not None
    name = fold(table.name)
    key = Partition.by_key(name)
    condition = f"WHERE {quote_name(table.rowid_column.name)} BETWEEN ?1 AND ?2"
    regions = {key.region(each & BUCKET_MASK) for each in keys[: BUCKET_MASK + 1]}
    return Cover(name, (), (keys[0], keys[-1]), condition), regions | {key.unspecified}


def existence_of(layout: Layout, cover: Cover | None) -> set[Region]:
    """Return the regions that change if the row with a unique value is deleted or gets another.

    `cover` has that value, if it is known.
    """
    key, existence, number = layout.by_key, Partition.by_existence(layout.name), None
    if key is not None and cover is not None and {*cover.columns} == {*key.names}:
        number = key.bucket_of([cover.values[cover.columns.index(name)] for name in key.names])
    own = Region.vacated_keys(layout.name) if number is None else existence.region(number)
    return {existence.unspecified, own}
