"""Predicates: the sets of rows that a transaction fetches, such as "the rows of `item` with `owner = 7`".

A transaction runs its statements in the sandbox, a private SQLite with only some of the server's rows. Rows alone
would not tell whether a missing one does not exist or was never fetched. So the unit of fetching is a predicate
with all of its rows, even if there are none.

A `TableLayout` has what is needed to fetch, identify and store the rows of one table. A
`PredicateShape` has what the
predicates on the same columns share.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from operator import itemgetter
from typing import NamedTuple

from pyrqlite._cache import sized_cache
from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.binding.column_values import Operand
from pyrqlite._plan.binding.result_columns import MAX_ARGUMENTS, PLAIN, STORED, with_long_reals
from pyrqlite._plan.conflicts.conflict_ranges import Partition, key_partition, lookup_partitions
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import Index, Schema, Table
from pyrqlite.types import Value

Row = Sequence[Value]
# Returns some values of a row.
Picker = Callable[[Row], Row]


def picker(places: Iterable[int]) -> Picker:
    """Return the function that takes the values at these places from a row."""
    match [*places]:
        case []:
            return itemgetter(slice(0))
        case [place]:
            return itemgetter(slice(place, place + 1))
        case several:
            return itemgetter(*several)


def picker_of(operands: Sequence[Operand]) -> Picker:
    """Return a function that takes the parameter values of a statement and gives the values of `operands`."""
    if all(each.number for each in operands):
        return picker(each.number - 1 for each in operands if each.number)
    return lambda values: [each.value(values) for each in operands]


class Predicate(NamedTuple):
    """The rows of a table that have `values` in `columns`, or that meet a `condition`; with neither, all rows."""

    table: str  # folded
    columns: tuple[str, ...] = ()  # folded and sorted
    values: tuple[Value, ...] = ()
    condition: str = ""  # what follows the table's name in a query, with ?1, ?2 for the values
    types: tuple[type, ...] = ()  # of the values of a condition: SQL can tell 1 from 1.0

    @property
    def source(self) -> str:
        """What follows FROM in a query for its rows."""
        return _source(self.table, self.columns) + self.condition


# Takes all five fields as one tuple, and a third of the time.
make_predicate: Callable[[tuple[object, ...]], Predicate] = partial(tuple.__new__, Predicate)


class FetchLimits(NamedTuple):
    """The size of the largest predicate that is fetched."""

    rows: int
    bytes: int


class PredicateShape:
    """All that the predicates of a table by the same columns have in common. They differ only in their values."""

    def __init__(self, layout: TableLayout, columns: tuple[str, ...]) -> None:
        self.source = _source(layout.name, columns)
        self.is_unique = columns in layout.keys
        key = layout.by_key
        partitions = [] if key is None else _partition_entries(layout, key, columns)
        # One of these notes any row that enters a predicate. Each comes with the picker of its values.
        self.partition_entries = [
            (each, picker(map(columns.index, each.names))) for each in partitions
        ]
        self.unspecified = {each.unspecified for each in (key, *partitions) if each}
        self.has_primary_key = partitions == [key]
        # If its columns are those of the primary key, this puts the values of a predicate in that order.
        self.as_primary_key: Picker | None = None
        if key is not None and {*columns} == {*key.names}:
            self.as_primary_key = picker(map(columns.index, key.names))


def _partition_entries(
    layout: TableLayout, key: Partition, columns: Collection[str]
) -> list[Partition]:
    """Return partitions of which one notes any row that enters a predicate; none if a row may enter unnoted."""
    if {*columns}.issuperset(key.names):
        return [key]
    # A row may enter by an UPDATE of any one column. An UPDATE of the key changes `unspecified_rows`.
    found: list[Partition] = []
    unwatched = {*columns}.difference(key.names)
    for each in layout.partitions(columns):
        if not (found and unwatched.isdisjoint(each.names)):
            found.append(each)
            unwatched.difference_update(each.names)
    return [] if unwatched else found


@lru_cache(512)
def reduction(columns: tuple[str, ...], fewer: tuple[str, ...]) -> Picker | None:
    """Return a function that turns the values of a predicate on `columns` into those of one on `fewer`.

    The predicate on fewer columns includes all rows of the other. Return None unless `fewer` is a subset.
    """
    return picker(map(columns.index, fewer)) if {*fewer} <= {*columns} else None


class TableLayout:
    """How the rows of a table travel, and how they are told apart. Raises NeedsServer if they cannot."""

    def __init__(self, table: Table) -> None:
        self.table, self.name = table, fold(table.name)
        if table.kind != "table" or self.name.startswith("sqlite_"):
            raise NeedsServer(f"{table.name} is a virtual or internal table")
        if isinstance(table.definition, tree.Unknown):
            raise NeedsServer(f"the driver cannot read the definition of {table.name}")
        # The folded names of the values in a row. Generated columns are computed again.
        self.columns = [fold(column.name) for column in table.insertable]
        # The name of a rowid that is not a column. It gives the order of the rows.
        self.implicit_rowid: str | None = None
        identity = [fold(column.name) for column in table.primary_key]
        if table.rowid_column is None and not table.without_rowid:
            if table.rowid_name is None:
                raise NeedsServer(f"the rowid of {table.name} has no name")
            self.implicit_rowid = table.rowid_name
            self.columns.append(table.rowid_name)
            identity = [table.rowid_name]
        self.identity_columns, self._identity = identity, self.picker(identity)
        self.by_key, self.lookups = key_partition(table), lookup_partitions(table)
        self.primary_key = self.picker(self.by_key.names if self.by_key else ())
        self.by_existence = Partition.by_existence(self.name)
        self.any_deleted = self.by_existence.unspecified
        self.shape: Callable[[tuple[str, ...]], PredicateShape] = lru_cache(128)(
            partial(PredicateShape, self)
        )
        self.fetch_query = sized_cache(self._fetch_query)
        self.row_query = lru_cache(16)(self._row_query)

    def picker(self, names: Iterable[str]) -> Picker:
        """Return the function that takes these columns from a row."""
        return picker(map(self.columns.index, names))

    def partitions(self, names: Collection[str]) -> Iterator[Partition]:
        """Yield the partitions that need only the columns of these folded names; the finest first."""
        partitions = filter(None, (self.by_key, *self.lookups))
        return (each for each in partitions if {*each.names}.issubset(names))

    def identity(self, row: Row) -> tuple[Value, ...]:
        """Return what no other row of the database has."""
        return self.name, *self._identity(row)

    @cached_property
    def keys(self) -> list[tuple[str, ...]]:
        """The sets of columns whose predicates have at most one row. The primary key is the first."""
        rowid = self.table.rowid_column
        indexes = sorted(self.table.unique_indexes, key=lambda index: index.origin != "pk")
        keys = [*filter(None, map(self.key_of, indexes))]
        return keys if rowid is None else [(fold(rowid.name),), *keys]

    def key_of(self, index: Index) -> tuple[str, ...] | None:
        """Return the sorted columns of an index; None unless it has all rows, and compares as `=` does."""
        names = set()
        for name, collation in zip(index.columns, index.collations, strict=True):
            column = None if name is None else self.table.column(name)
            if column is None or column.hidden or self.table.collation(column) != collation.upper():
                return None
            names.add(fold(column.name))
        return None if index.partial else tuple(sorted(names))

    @cached_property
    def last_row(self) -> Predicate:
        """The predicate for the row with the largest rowid, from which SQLite derives the next one.

        It includes the row -1, because a BEFORE INSERT trigger sees -1 for a rowid that is not yet chosen.
        """
        key = quote_name(self.keys[0][0])
        return Predicate(
            self.name,
            condition=f"WHERE {key} IN (-1, (SELECT max({key}) FROM {quote_name(self.name)}))",
        )

    def is_text(self, name: str) -> bool:
        """Return whether a column turns numbers into texts."""
        column = self.table.column(name)
        return column is not None and column.affinity == "TEXT"

    @cached_property
    def key_pickers(self) -> list[tuple[tuple[str, ...], Picker]]:
        """Each of its `keys`, with what takes its values from a row."""
        return [(key, self.picker(key)) for key in self.keys]

    def key_values(self, row: Row) -> Row:
        """Return the identity of a row, and its values in all `keys`."""
        return *self.identity(row), *[value for _, pick in self.key_pickers for value in pick(row)]

    def predicates_of(self, row: Row) -> list[Predicate]:
        """Return a predicate for each unique key of a row that has no NULL. Each selects only this row."""
        predicates = []
        for key, pick in self.key_pickers:
            if None not in (values := tuple(pick(row))):
                predicates.append(make_predicate((self.name, key, values, "", ())))
        return predicates

    def _fetch_query(
        self, columns: tuple[str, ...], condition: str, limits: FetchLimits, has_exact_reals: bool
    ) -> str:
        """Return the query for the rows of a predicate, as one text: JSON arrays joined by a comma and a newline.

        If they are too large, it gives 0. Then the server has read no more than the limit. It may give no row.
        """
        shape, size = self.shape(columns), self._size
        row = self._pack(STORED if has_exact_reals else with_long_reals(STORED))
        if shape.is_unique:  # to compile a query is most of the server's work for it
            return f"SELECT iif({size} <= {limits.bytes}, {row}, 0) AS r FROM {shape.source}"
        source = shape.source + condition
        return (
            f"SELECT iif(count(*) <= {limits.rows} AND total(size) <= {limits.bytes}, "
            f"(SELECT coalesce(group_concat({row}, char(44, 10)), '') FROM {source}), 0) AS r "
            f"FROM (SELECT {size} AS size FROM {source} LIMIT {limits.rows + 1})"
        )

    def _row_query(self, key: tuple[str, ...], max_bytes: int) -> str:
        """Return the query for the row with a key, unpacked. A larger row is left out."""
        columns = ", ".join(map(_strict, self.columns))
        return f"SELECT {columns} FROM {self.shape(key).source} AND {self._size} <= {max_bytes}"

    @cached_property
    def move(self) -> str:
        """The statement that adds ?2 to the implicit rowid ?1."""
        rowid = self.implicit_rowid
        return f"UPDATE {quote_name(self.name)} SET {rowid} = ?1 + ?2 WHERE {rowid} = ?1"

    @cached_property
    def insert(self) -> str:
        """The statement that stores a fetched row."""
        names, marks = ", ".join(map(quote_name, self.columns)), ",".join("?" * len(self.columns))
        return f"INSERT OR ABORT INTO main.{quote_name(self.name)} ({names}) VALUES ({marks})"

    def _pack(self, packing: str) -> str:
        rowid = fold(self.table.rowid_name or "")
        values = [
            (PLAIN if name == rowid else packing).format(_strict(name)) for name in self.columns
        ]
        # The server puts U+FFFD in place of invalid UTF-8. So a stored one travels as an escape.
        return f"replace({_json_array(values)},char(65533),'\\ufffd')"

    @cached_property
    def _size(self) -> str:
        """SQL for the bytes of a row, without the columns for numbers."""
        wide = (each for each in self.table.insertable if each.affinity not in ("INTEGER", "REAL"))
        sizes = [f"ifnull(octet_length({_strict(each.name)}),0)" for each in wide]
        return join_terms("+", sizes) or "0"


class TableLayouts(dict[str, TableLayout]):
    """The layouts of a schema's tables, by folded names. A lookup raises NeedsServer for any other name."""

    def __init__(self, schema: Schema) -> None:
        self._tables = schema.tables

    def __missing__(self, name: str) -> TableLayout:
        if name not in self._tables:
            raise NeedsServer(f"{name} is not an ordinary table")
        return self.setdefault(name, TableLayout(self._tables[name]))


def layouts_of(schema: Schema) -> TableLayouts:
    """Return the layouts that a schema keeps."""
    layouts: TableLayouts = schema.keep(TableLayouts, schema)
    return layouts


def _groups(terms: Sequence[str]) -> list[Sequence[str]]:
    return [terms[start : start + MAX_ARGUMENTS] for start in range(0, len(terms), MAX_ARGUMENTS)]


def _json_array(values: Sequence[str]) -> str:
    """Return SQL for a JSON array. One call cannot take all values of a wide row, so its parts are joined."""
    *groups, last = [",".join(group) for group in _groups(values)]
    # Without its last value and bracket, an array ends with a comma.
    parts = [*(f"rtrim(json_array({group},0),'0]')" for group in groups), f"json_array({last})"]
    return "||".join([parts[0], *(f"substr({part},2)" for part in parts[1:])])


@lru_cache(512)
def _source(table: str, columns: tuple[str, ...]) -> str:
    terms = (f"{quote_name(name)} = ?{n}" for n, name in enumerate(columns, 1))
    return f"{quote_name(table)} {'WHERE ' if columns else ''}{join_terms(' AND ', terms)}"


def _strict(name: str) -> str:
    """Quote a column so that it is an error if it is gone. In double quotes it would be a text."""
    return f"`{name.replace('`', '``')}`"
