"""Find the read set and the write set of a statement.

The footprint gives its tables, and whole tables are always right. The statements that ORMs send most get narrower
regions, so that clients who use other rows do not conflict: INSERT of values, UPDATE and DELETE by key, and SELECT
by a key or a lookup (a foreign key, or a prefix of an index), also with joins.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice, permutations, product
from math import prod
from typing import NamedTuple

from pyrqlite._plan.clauses import (
    Cells,
    Operand,
    assigned_cells,
    equalities,
    has_subquery,
    inserted_rows,
    names_in,
    uses_implicit_rowid,
)
from pyrqlite._plan.footprint import Footprint, footprint
from pyrqlite._plan.regions import (
    ANYTHING,
    BUCKET_MASK,
    EVERYTHING,
    SCHEMA,
    Partition,
    Region,
    bucket_sql,
    has_buckets,
    joint_bucket,
    key_partition,
    lookup_partitions,
)
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.parameters import bind_stored
from pyrqlite._sql.schema import Column, Schema, Table
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.types import Value

# If a statement has more rows, it gets the whole table.
MOST_KEYS = 100


class Access(NamedTuple):
    """What a statement reads and writes with given values."""

    read_set: frozenset[Region]
    write_set: frozenset[Region]
    tables: frozenset[str]  # read or written, folded; with EVERYTHING if they are unknown
    written: frozenset[str]  # those of them that it writes
    keys: Item | None = None  # a query for the keys and joined values that it reads too
    partitions: tuple[Partition, ...] = ()  # that query has values for the columns of each
    inserted: str | None = None  # the table of a single new row whose key SQLite makes

    @property
    def has_known_tables(self) -> bool:
        """Whether `tables` lists them."""
        return EVERYTHING not in self.tables

    @property
    def wide(self) -> frozenset[Region]:
        """The read set for any row of its tables."""
        if EVERYTHING in self.tables:
            return frozenset({ANYTHING})
        return frozenset(map(Region.whole_table, self.tables))

    def with_keys(self, rows: Sequence[Sequence[Value]]) -> frozenset[Region]:
        """Return the complete read set, given the rows of the query `keys`."""
        if len(rows) > MOST_KEYS:
            return self.wide
        regions = set()
        for row in rows:
            cells = iter(row)
            for partition in self.partitions:
                values = [*islice(cells, len(partition.columns))]
                if (number := joint_bucket(values)) is not None:
                    regions.add(partition.region(number))
                elif None not in values:
                    return self.wide
        return self.read_set | regions


# Finds a narrow access by the values of a statement; None if these values allow none.
_Narrow = Callable[[Sequence[Value]], Access | None]

_ALL = frozenset({EVERYTHING})
_NOTHING = frozenset[Region]()
UNKNOWN = Access(frozenset({ANYTHING}), _ALL, _ALL, _ALL)
NO_ACCESS = Access(_NOTHING, _NOTHING, _NOTHING, _NOTHING)
# The access of DDL, and of PRAGMA, ANALYZE and REINDEX.
DEFINITION = Access(frozenset({SCHEMA}), _ALL | {SCHEMA}, _ALL, _ALL)
# The access of a read that only DDL can change.
ONLY_SCHEMA = Access(_ALL, _NOTHING, frozenset({"sqlite_master"}), _NOTHING)


class AccessPlan(NamedTuple):
    """What is known about the access of a statement before its values are."""

    wide: Access  # whole tables
    narrow: _Narrow | None = None


def bind_access(statement: Statement, plan: AccessPlan, rows: Sequence[Sequence[Value]]) -> Access:
    """Return the access of a statement that runs once for each row of values, as the application gave them."""
    wide, narrow = plan
    if narrow is None:
        return wide
    if len(rows) == 1:
        return narrow(rows[0]) or wide
    if len(rows) > MOST_KEYS:
        if statement.verb != "INSERT":
            return wide
        # An INSERT reads only if it may leave the keys to SQLite.
        with_nulls = narrow([None] * statement.placeholders.count) or wide
        return wide._replace(read_set=with_nulls.read_set)
    read_set: set[Region] = set()
    write_set: set[Region] = set()
    for row in rows:
        access = narrow(row) or wide
        read_set |= access.read_set
        write_set |= access.write_set
        if access.inserted is not None:  # SQLite tells only the last key that it has made
            write_set.add(Region.unspecified_rows(access.inserted))
    return wide._replace(read_set=frozenset(read_set), write_set=frozenset(write_set))


def plan_access(statement: Statement, schema: Schema | None) -> AccessPlan:
    """Return what follows from a statement and a schema for any values."""
    if statement.kind not in (StatementKind.READ, StatementKind.WRITE):
        return AccessPlan(_access_of_definition(statement.tree))
    return AccessPlan(UNKNOWN) if schema is None else _plan_rows(statement, schema)


def access_of_key_check(child: str, schema: Schema | None) -> Access:
    """Return the access of PRAGMA foreign_key_check for one table: that, and its parents."""
    if schema is None or (table := schema.tables.get(fold(child))) is None:
        return UNKNOWN
    tables = frozenset({fold(child), *(key.parent for key in table.foreign_keys)})
    return Access(frozenset(map(Region.whole_table, tables)), _NOTHING, tables, _NOTHING)


def _access_of_definition(node: tree.Node) -> Access:
    match node:
        case tree.AlterTable(name, "RENAME TO" | "RENAME COLUMN"):
            # Until the commit, other clients write the regions of the old name.
            return DEFINITION._replace(
                read_set=DEFINITION.read_set | {Region.whole_table(name.folded)}
            )
        case tree.CreateTableAs() | tree.Unknown():
            return DEFINITION._replace(read_set=UNKNOWN.read_set)
    return DEFINITION


def _plan_rows(statement: Statement, schema: Schema) -> AccessPlan:
    found = footprint(statement, schema)
    if found is None:
        return AccessPlan(UNKNOWN)
    tables = found.read | found.written
    read_set = frozenset(map(Region.whole_table, tables))
    write_set = {
        *map(Region.whole_table, found.written),
        *map(Region.unspecified_rows, found.written),
        *(Partition.by_existence(name).unspecified for name in found.vacated),
    }
    wide = Access(read_set, frozenset(write_set), tables, found.written)
    return AccessPlan(wide, _narrow(statement.tree, schema, found, wide))


def _narrow(node: tree.Node, schema: Schema, found: Footprint, wide: Access) -> _Narrow | None:
    # Views, triggers, cascades and subqueries use rows that the statement's condition does not describe.
    if not found.is_direct or has_subquery(node):
        return None
    match node:
        case tree.Query():
            return _narrow_query(node, schema, wide)
        case tree.Insert(target=target):
            table = _ordinary_table(target.name, target.alias, schema)
            return None if table is None else _narrow_insert(node, table, wide)
        case (
            tree.Update(target=target, from_=None, limit=None)
            | tree.Delete(target=target, limit=None)
        ):
            table = _ordinary_table(target.name, target.alias, schema)
            return None if table is None else _narrow_change(node, table, found, wide)
    return None


class _Match(NamedTuple):
    """A condition: each column of a partition equals one of its operands."""

    partition: Partition
    operands: Sequence[Sequence[Operand]]

    def buckets(self, values: Sequence[Value]) -> list[int] | None:
        """Return the buckets of the rows that meet it; None if they may be anywhere."""
        found = []
        for operands in product(*self.operands):
            number = self.partition.bucket_of([each.value(values) for each in operands])
            if number is None:
                return None
            found.append(number)
        return found


class _TableRegions:
    """The regions of a table that a statement uses."""

    def __init__(self, table: Table, alias: str) -> None:
        self.table = table
        self.name = fold(table.name)
        self.alias = alias  # its folded name in the statement
        self.key = key_partition(table)
        self.lookups = lookup_partitions(table)
        self.whole = Region.whole_table(self.name)
        self.unspecified = Region.unspecified_rows(self.name)

    def best_partition(self, names: Collection[str]) -> Partition | None:
        """Return the finest partition that needs only the columns of these folded names."""
        partitions = filter(None, (self.key, *self.lookups))
        return next((each for each in partitions if {*each.names}.issubset(names)), None)

    def best_match(self, where: tree.Expression | None) -> _Match | None:
        """Return what a condition says about the key, or else about a lookup."""
        found = {
            fold(each.column.name): each.operands
            for each in equalities(where, self.table, self.alias)
        }
        if (partition := self.best_partition(found)) is None:
            return None
        operands = [found[name] for name in partition.names]
        if len(operands) > 1 and prod(map(len, operands)) > BUCKET_MASK:
            return None
        return _Match(partition, operands)

    @property
    def sql(self) -> str:
        """The table as an entry of FROM."""
        return f"{quote_name(self.table.name)} {quote_name(self.alias)}"

    def sql_of(self, column: Column) -> str:
        """Return a reference to one of its columns."""
        return f"{quote_name(self.alias)}.{quote_name(column.name)}"


def _ordinary_table(
    name: tree.ObjectName, alias: tree.Name | None, schema: Schema
) -> _TableRegions | None:
    """Return the regions of a table; None if the driver does not know how it compares and replaces rows."""
    table = schema.table(name.folded)
    if table is None or table.kind != "table" or isinstance(table.definition, tree.Unknown):
        return None
    return _TableRegions(table, (alias or name).folded)


# Writes


def _entered(
    lookups: Sequence[Partition], cells: Cells, values: Sequence[Value]
) -> Iterator[Region]:
    """Yield the regions that a row enters with new values. Without them it would be a phantom to a lookup."""
    for lookup in lookups:
        known = [each.value(values) for each in map(cells.get, lookup.names) if each is not None]
        if None not in known:  # NULL equals nothing
            region = lookup.region_of(known) if len(known) == len(lookup.names) else None
            yield region or lookup.unspecified


def _narrow_insert(insert: tree.Insert, target: _TableRegions, wide: Access) -> _Narrow | None:
    rows = inserted_rows(insert, target.table)
    if rows is None or uses_implicit_rowid(insert.returning, target.table):
        return None
    key = target.key
    keys = [[row[name] for name in key.names] if key else [] for row in rows]

    def narrow(values: Sequence[Value]) -> Access | None:
        # A duplicate needs no read set: the commit itself fails on it.
        read_set, write_set, inserted = _NOTHING, {target.whole}, None
        for row, operands in zip(rows, keys, strict=True):
            given = [None if each is None else each.value(values) for each in operands]
            if key is None:
                write_set.add(target.unspecified)
            elif given[0] is None and target.table.rowid_column is not None:
                # The key that SQLite makes depends on all others.
                read_set, inserted = frozenset({target.whole}), target.name
            else:
                write_set.add(key.region_of(given) or target.unspecified)
            write_set.update(_entered(target.lookups, row, values))
        if inserted is not None and len(rows) > 1:  # SQLite tells only the last key
            return wide._replace(read_set=read_set)
        return Access(read_set, frozenset(write_set), wide.tables, wide.written, inserted=inserted)

    names = {name for each in (key, *target.lookups) if each for name in each.names}
    operands = [row[name] for row in rows for name in names]
    if any(each is not None and each.number is not None for each in operands):
        return narrow
    constant = narrow(())
    return lambda _: constant


def _narrow_change(
    write: tree.Update | tree.Delete, target: _TableRegions, found: Footprint, wide: Access
) -> _Narrow | None:
    match = target.best_match(write.where)
    if match is None or match.partition is not target.key:
        return None
    # ON CONFLICT REPLACE deletes rows with other keys.
    if target.table.resolves_conflicts or uses_implicit_rowid(write, target.table):
        return None
    cells = assigned_cells(write, target.table) if isinstance(write, tree.Update) else {}
    # A row with a new key would be a phantom to those who have looked for that key.
    if cells is None or cells.keys() & match.partition.names:
        return None
    # If SQLite sets more columns than the text does, a foreign key cascades to other rows of this table.
    if tuple(sorted(cells)) != found.updated:
        return None
    key = match.partition
    lookups = [each for each in target.lookups if cells.keys() & each.names]
    # An index may also have columns of the key, whose values the condition gives.
    known = {
        name: each[0]
        for name, each in zip(key.names, match.operands, strict=True)
        if len(each) == 1
    }
    new_row = {**known, **cells}
    always = {target.whole, *map(Region.vacated_keys, found.vacated)}

    def narrow(values: Sequence[Value]) -> Access | None:
        if (buckets := match.buckets(values)) is None:
            return None
        rows = frozenset(map(key.region, buckets))
        write_set = rows.union(always, _entered(lookups, new_row, values))
        if isinstance(write, tree.Delete):
            write_set |= {*map(Partition.by_existence(target.name).region, buckets)}
        return Access(rows | {target.unspecified}, write_set, wide.tables, wide.written)

    return narrow


# Queries. A row that changes or leaves changes only the region of its key. So a query that finds rows in another
# way also has to know their keys. The key query finds them. It uses one partition of each table, and LEFT
# JOINs: it returns all rows that may take part, and the values that have no partner yet.


class _KeyColumns(NamedTuple):
    """Columns of the key query that give a region."""

    partition: Partition
    sql: Sequence[str]


def _key_columns(
    partition: Partition, columns: Sequence[tuple[_TableRegions, Column]]
) -> _KeyColumns:
    return _KeyColumns(
        partition,
        [
            source.sql_of(each)
            if each is source.table.rowid_column
            else bucket_sql(source.sql_of(each))
            for source, each in columns
        ],
    )


def _missing_key(source: _TableRegions, found_by: Partition) -> list[_KeyColumns]:
    """Return the key of a table, unless its rows are found by that."""
    if source.key is None or found_by is source.key:
        return []
    return [_key_columns(source.key, [(source, each) for each in source.key.columns])]


def _narrow_query(query: tree.Query, schema: Schema, wide: Access) -> _Narrow | None:
    select = query.select
    if select is None or select.from_ is None or select.where is None:
        return None
    sources = _sources(select.from_, schema)
    if not sources or any(uses_implicit_rowid(query, source.table) for source, _ in sources):
        return None
    (first, _), *joined = sources
    match = first.best_match(select.where)
    if match is None:
        return None
    if joined and any(map(first.table.is_rowid, names_in(select.where))):
        return None  # such a name may be a column of another table
    key_query = _key_query(first, match, joined)
    if key_query is None:
        return None
    text, partitions = key_query
    unspecified = frozenset(each.unspecified for each in (match.partition, *partitions))

    def narrow(values: Sequence[Value]) -> Access | None:
        if (buckets := match.buckets(values)) is None:
            return None
        rows = frozenset(map(match.partition.region, buckets))
        keys = None
        if partitions:
            bound = bind_stored(
                [each.value(values) for operands in match.operands for each in operands]
            )
            if bound.templates:
                return None  # the server would take a text for a blob
            keys = item(text, bound.values)
        return Access(rows | unspecified, _NOTHING, wide.tables, _NOTHING, keys, partitions)

    return narrow


# A table of FROM, and the condition of its ON.
_Source = tuple[_TableRegions, tree.Expression | None]
# RIGHT and FULL would show rows that the first table does not lead to.
_JOIN_WORDS = frozenset({"INNER", "LEFT", "OUTER", "JOIN"})


def _sources(from_: tree.From, schema: Schema) -> list[_Source]:
    """Return the entries of FROM; none unless all are ordinary tables, with INNER and LEFT JOINs."""
    found = []
    for source in from_.sources:
        if not isinstance(source.relation, tree.Table) or not _JOIN_WORDS.issuperset(source.join):
            return []
        table = _ordinary_table(source.relation.name, source.alias, schema)
        if table is None:
            return []
        found.append((table, source.on))
    return found


def _key_query(
    first: _TableRegions, match: _Match, joined: Sequence[_Source]
) -> tuple[str, tuple[Partition, ...]] | None:
    """Return the key query, and the partitions of its columns; None if a table has no narrow regions.

    If there are no partitions, the statement itself has all keys, and the query is not needed.
    """
    columns = _missing_key(first, match.partition)
    tables, earlier = [first.sql], {first.alias: first}
    for source, on in joined:
        join = _join(source, on, earlier)
        if join is None:
            return None
        clause, more_columns = join
        tables.append(clause)
        columns += more_columns
        earlier[source.alias] = source
    conditions = (
        f"{first.sql_of(column)} IN ({','.join('?' * len(operands))})"
        for column, operands in zip(match.partition.columns, match.operands, strict=True)
    )
    text = (
        f"SELECT {', '.join(sql for each in columns for sql in each.sql)} FROM {' '.join(tables)} "
        f"WHERE {' AND '.join(conditions)} LIMIT {MOST_KEYS + 1}"
    )
    return text, tuple(each.partition for each in columns)


def _join(
    source: _TableRegions, on: tree.Expression | None, earlier: Mapping[str, _TableRegions]
) -> tuple[str, list[_KeyColumns]] | None:
    """Return the JOIN and the columns that a table adds to the key query.

    Return None unless the columns of its key or of a lookup equal columns of `earlier` tables.
    """
    if source.alias in earlier:
        return None
    partners, conditions = {}, {}
    for sides in _equal_columns(on, {**earlier, source.alias: source}):
        for (own, column), (other, partner) in permutations(sides):
            if (
                own is source
                and other is not source
                and _compares_unchanged(other.table, partner, column)
            ):
                name = fold(column.name)
                partners[name] = other, partner
                # The sides keep their order: the left one gives the collation.
                conditions[name] = " = ".join(table.sql_of(each) for table, each in sides)
    if (partition := source.best_partition(partners)) is None:
        return None
    joined = _key_columns(partition, [partners[name] for name in partition.names])
    condition = " AND ".join(conditions[name] for name in partition.names)
    return f"LEFT JOIN {source.sql} ON {condition}", [joined, *_missing_key(source, partition)]


def _equal_columns(
    on: tree.Expression | None, sources: Mapping[str, _TableRegions]
) -> Iterator[list[tuple[_TableRegions, Column]]]:
    """Yield the two sides of each condition `a.x = b.y`."""

    def resolve(side: tree.Expression) -> tuple[_TableRegions, Column] | None:
        match side:
            case tree.Reference(None, tree.Name(folded=alias), name) if alias in sources:
                column = sources[alias].table.column(name.text)
                return None if column is None else (sources[alias], column)
        return None

    for condition in tree.conjuncts(on):
        match condition:
            case tree.Binary(left, "=", right):
                if (one := resolve(left)) and (other := resolve(right)):
                    yield [one, other]


def _compares_unchanged(table: Table, column: Column, other: Column) -> bool:
    """Return whether a column of this table equals another one only if their values share a bucket."""
    return column.affinity == other.affinity and has_buckets(table, column)
