"""Covers: the sets of rows that a transaction fetches. The literature calls them predicates."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from pyrqlite._forks import cached_property
from pyrqlite._plan.packing.columns import MAX_ARGUMENTS, PLAIN, STORED, with_long_reals
from pyrqlite._plan.regions import key_partition, lookup_partitions
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.layout import one_line
from pyrqlite._sql.schema import Index, Schema, Table
from pyrqlite.types import Value

Row = Sequence[Value]


class NeedsServer(Exception):
    """The sandbox might not give the server's result. The text says why, for a warning."""


class SandboxLost(NeedsServer):
    """The same, and the local SQLite does not have the state of the transaction any more."""


class Cover(NamedTuple):
    """The rows of a table that have `values` in `columns`, or that meet a `condition`; with neither, all rows."""

    table: str  # folded
    columns: tuple[str, ...] = ()  # folded and sorted
    values: tuple[Value, ...] = ()
    condition: str = ""  # what follows the table's name in a query, with ?1, ?2 for the values
    types: tuple[type, ...] = ()  # of the values of a condition: SQL can tell 1 from 1.0

    @property
    def source(self) -> str:
        """What follows FROM in a query for its rows."""
        if not self.columns:
            return f"{quote_name(self.table)} {self.condition}"
        return _source(self.table, self.columns)

    def reduced_to(self, columns: tuple[str, ...]) -> Cover | None:
        """Return the wider cover with only these of its columns; None if it lacks one."""
        values = dict(zip(self.columns, self.values, strict=False))
        if not values.keys() >= {*columns}:
            return None
        return Cover(self.table, columns, tuple([values[name] for name in columns]))


class Limits(NamedTuple):
    """The size of the largest cover that is fetched."""

    rows: int
    bytes: int


_FETCH = one_line("""
    -- NULL if the cover is too large. Then the server has read no more than the limit, and sends nothing.
    SELECT CASE WHEN count(*) <= {rows} AND total(size) <= {bytes}
        THEN (SELECT coalesce(group_concat({row}, char(44, 10)), '') FROM {source}) END AS r
    FROM (SELECT {size} AS size FROM {source} LIMIT {rows} + 1)
""")
# The same for at most one row. To compile a query is most of the server's work for it.
_FETCH_BY_KEY = "SELECT CASE WHEN {size} <= {bytes} THEN {row} END AS r FROM {source}"


class Layout:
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
        self._identity = [self.columns.index(name) for name in identity]
        self.by_key, self.lookups = key_partition(table), lookup_partitions(table)

    def identity(self, row: Row) -> tuple[Value, ...]:
        """Return what no other row of the database has."""
        return self.name, *[row[place] for place in self._identity]

    @cached_property
    def keys(self) -> list[tuple[str, ...]]:
        """The sets of columns whose covers have at most one row. The primary key is the first."""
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
    def last_row(self) -> Cover:
        """The row that SQLite's next key follows. Also the row -1: a hook cannot tell that key from none."""
        key = quote_name(self.keys[0][0])
        return Cover(
            self.name,
            condition=f"WHERE {key} IN (-1, (SELECT max({key}) FROM {quote_name(self.name)}))",
        )

    def is_text(self, name: str) -> bool:
        """Return whether a column turns numbers into texts."""
        column = self.table.column(name)
        return column is not None and column.affinity == "TEXT"

    def key_values(self, row: Row) -> Row:
        """Return the identity of a row, and its values in all `keys`."""
        unique = [row[self.columns.index(name)] for key in self.keys for name in key]
        return *self.identity(row), *unique

    def covers_of(self, row: Row) -> Iterator[Cover]:
        """Yield the covers whose only row this is."""
        for key in self.keys:
            values = tuple([row[self.columns.index(name)] for name in key])
            if None not in values:
                yield Cover(self.name, key, values)

    def fetch_query(self, cover: Cover, limits: Limits, *, long_reals: bool) -> str:
        """Return the query for the rows of a cover, as JSON arrays with a comma and a line break between them."""
        template = _FETCH_BY_KEY if cover.columns in self.keys else _FETCH
        row = self._packed_with_long_reals if long_reals else self._packed
        return _fill(template, row, self._size, cover.source, limits)

    @cached_property
    def insert(self) -> str:
        """The statement that stores a fetched row."""
        names, marks = ", ".join(map(quote_name, self.columns)), ",".join("?" * len(self.columns))
        return f"INSERT OR ABORT INTO {quote_name(self.name)} ({names}) VALUES ({marks})"

    @cached_property
    def _packed(self) -> str:
        return self._pack(STORED)

    @cached_property
    def _packed_with_long_reals(self) -> str:
        return self._pack(with_long_reals(STORED))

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
        # In one sum, more than 1,000 terms would be too deep for SQLite.
        return "+".join(f"({'+'.join(group)})" for group in _groups(sizes)) or "0"


class Layouts(dict[str, Layout]):
    """The layouts of a schema's tables, by folded names. A lookup raises NeedsServer for any other name."""

    def __init__(self, schema: Schema) -> None:
        self._tables = schema.tables

    def __missing__(self, name: str) -> Layout:
        if name not in self._tables:
            raise NeedsServer(f"{name} is not an ordinary table")
        return self.setdefault(name, Layout(self._tables[name]))


def layouts_of(schema: Schema) -> Layouts:
    """Return the layouts that a schema keeps."""
    layouts: Layouts = schema.keep(Layouts, schema)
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
    return f"{quote_name(table)} WHERE {' AND '.join(terms)}"


@lru_cache(512)
def _fill(template: str, row: str, size: str, source: str, limits: Limits) -> str:
    return template.format(row=row, size=size, source=source, **limits._asdict())


def _strict(name: str) -> str:
    """Quote a column so that it is an error if it is gone. In double quotes it would be a text."""
    return f"`{name.replace('`', '``')}`"
