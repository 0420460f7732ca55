"""Find the read set and the write set of a statement."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from pyrqlite._plan.clauses import (
    Cells,
    Equality,
    JoinedTable,
    clauses_of,
    has_query,
    shows_rowid,
    sources_in,
)
from pyrqlite._plan.footprint import Footprint, footprint
from pyrqlite._plan.regions import (
    ANYTHING,
    EVERYTHING,
    SCHEMA,
    Region,
    bucket,
    bucket_in,
    has_buckets,
    key_column,
    lookup_columns,
)
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql.ddl import query_of_create
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.parameters import bind_stored
from pyrqlite._sql.schema import Column, Schema, Table, cached_by_schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.types import Value

# If a statement has more rows, the whole table is named.
MOST_KEYS = 100


# Finds the names of a statement and its values for a schema.
FindAccess = Callable[[Schema | None], "Access"]


class Access(NamedTuple):
    """The names of what a statement reads and writes. Of `tables` those in `written` are written; "*" if unknown.

    `keys` is a query for the keys and joined values that the statement reads too; `prefixes` make names of the
    buckets in its columns. `inserted` is the table of a single new row whose key SQLite makes.
    """

    read_set: frozenset[Region]
    write_set: frozenset[Region]
    tables: frozenset[str]
    written: frozenset[str]
    keys: Item | None = None
    prefixes: tuple[str, ...] = ()
    inserted: str | None = None

    @property
    def wide(self) -> frozenset[Region]:
        """The names for any row of its tables."""
        if EVERYTHING in self.tables:
            return frozenset({ANYTHING})
        return frozenset(Region.whole_table(table) for table in self.tables)

    def with_keys(self, rows: Sequence[Sequence[Value]]) -> frozenset[Region]:
        """Return `reads` with the names for these rows of the query `keys`."""
        cells = (cell for row in rows for cell in zip(self.prefixes, row, strict=True))
        found = {(prefix, bucket(value)) for prefix, value in cells if value is not None}
        if len(rows) > MOST_KEYS or any(number is None for _, number in found):
            return self.wide
        return self.read_set | {Region(f"{prefix}{number}") for prefix, number in found}


_ALL = frozenset({EVERYTHING})
UNKNOWN = Access(frozenset({ANYTHING}), _ALL, _ALL, _ALL)
# The names of DDL, and of what does not depend on the schema.
DEFINITION = Access(frozenset({SCHEMA}), _ALL | {SCHEMA}, _ALL, _ALL)
# The names of a read that only DDL can change.
ONLY_SCHEMA = Access(_ALL, frozenset(), frozenset({"sqlite_master"}), frozenset())


def access_of(statement: Statement, values: Sequence[Value], schema: Schema | None) -> Access:
    """Return the names for a statement with these values, as the application gave them."""
    found = _analysis_of(statement, schema)
    return (found.narrow(values) if found.narrow is not None else None) or found.wide


def access_of_many(
    statement: Statement, rows: Sequence[Sequence[Value]], schema: Schema | None
) -> Access:
    """Return the names for a statement that runs for each of these rows."""
    if len(rows) == 1:
        return access_of(statement, rows[0], schema)
    wide, narrow = _analysis_of(statement, schema)
    if narrow is None:
        return wide
    reads, writes = wide.read_set, wide.write_set
    if len(rows) <= MOST_KEYS:
        each = [narrow(row) or wide for row in rows]
        reads = frozenset[Region]().union(*(names.read_set for names in each))
        writes = frozenset[Region]().union(*(names.write_set for names in each))
        writes |= {
            Region.unspecified_rows(names.inserted) for names in each if names.inserted is not None
        }
    elif statement.verb == "INSERT":  # it reads only if it may leave the keys to SQLite
        reads = (narrow([None] * statement.placeholders.count) or wide).read_set
    return wide._replace(read_set=reads, write_set=writes)


class _Analysis(NamedTuple):
    """The names for whole tables, and a function that finds finer ones by the values; None if there is none."""

    wide: Access
    narrow: Callable[[Sequence[Value]], Access | None] | None = None


def _analysis_of(statement: Statement, schema: Schema | None) -> _Analysis:
    if statement.kind not in (StatementKind.READ, StatementKind.WRITE):
        # Also PRAGMA, ANALYZE, REINDEX: they do not depend on the schema.
        if statement.verb == "ALTER" and (rename := statement.find("RENAME")):
            old = fold(statement.tokens[rename - 1].name)  # other clients still note this name
            return _Analysis(
                DEFINITION._replace(read_set=DEFINITION.read_set | {Region.whole_table(old)})
            )
        copies_rows = query_of_create(statement) is not None
        return _Analysis(
            DEFINITION._replace(read_set=UNKNOWN.read_set) if copies_rows else DEFINITION
        )
    if schema is None:
        return _Analysis(UNKNOWN)
    return _analyse(statement, schema)


@cached_by_schema
def _analyse(statement: Statement, schema: Schema) -> _Analysis:
    text = statement.text
    returning = statement.returning
    returns_query = returning is not None and has_query(statement.tokens[returning:])
    if returning is not None and not returns_query:
        text = statement.without_returning  # older SQLites do not know it
    found = footprint(text, schema)
    if found is None:
        return _Analysis(UNKNOWN)
    tables = found.read | found.written
    wide = Access(
        frozenset(Region.whole_table(name) for name in tables),
        frozenset(Region(f"{name}{mark}") for name in found.written for mark in "*!"),
        tables,
        found.written,
    )
    if not found.is_direct or statement.main or returns_query:
        return _Analysis(wide)
    if statement.verb != "INSERT" and any(_uses_rowid(statement, schema.table(t)) for t in tables):
        return _Analysis(wide)
    if statement.verb == "SELECT":
        start, where = statement.find("FROM"), statement.find("WHERE")
        if start is None or where is None or has_query(statement.tokens[1:]):
            return _Analysis(wide)
        sources = sources_in(statement.tokens[start + 1 : where], schema)
        if not sources:
            return _Analysis(wide)
        narrow = _Narrow(statement, sources[0].table, found, wide, schema)
        return _Analysis(wide, narrow.select(sources, where))
    table = schema.table(*found.written) if found.written else None
    if table is None or table.kind != "table":
        return _Analysis(wide)
    return _Analysis(wide, _Narrow(statement, table, found, wide, schema).find())


def _uses_rowid(statement: Statement, table: Table | None) -> bool:
    """Return whether a statement uses a rowid that is not a column. That of a new row depends on all others."""
    if table is None or table.rowid_column is not None:
        return False
    return any(table.is_rowid(token.name) for token in statement.tokens)


class _Narrow:
    """Finds the finer names of one statement."""

    def __init__(
        self, statement: Statement, table: Table, found: Footprint, wide: Access, schema: Schema
    ) -> None:
        self.statement = statement
        self.tokens = statement.tokens
        self.table = table
        self.name = fold(table.name)
        self.footprint = found
        self.wide = wide
        self.key = key_column(table)
        self.columns = lookup_columns(table)
        self.clauses = clauses_of(statement, schema, table)

    def find(self) -> Callable[[Sequence[Value]], Access | None] | None:
        """Return a function that finds the names of a write by the values; None if it has no finer ones."""
        verb = self.statement.verb
        if verb == "INSERT":
            return self._insert()
        if verb in ("UPDATE", "DELETE"):
            return self._change()
        return None

    # INSERT

    def _insert(self) -> Callable[[Sequence[Value]], Access | None] | None:
        rows = self.clauses.rows
        if rows is None or shows_rowid(self.statement, self.table):
            return None
        key = () if self.key is None else (fold(self.key.name),)
        cells = [row.get(name) for row in rows for name in (*key, *self.columns)]
        if all(cell is None or cell.number is None for cell in cells):
            names = self._inserted(rows, ())
            return lambda values: names
        return lambda values: self._inserted(rows, values)

    def _inserted(self, rows: Sequence[Cells], values: Sequence[Value]) -> Access:
        key = self.key
        # It reads nothing that needs validation: the commit itself shows whether it succeeds.
        reads: frozenset[Region] = frozenset()
        writes = {Region.whole_table(self.name)}
        inserted = None
        for row in rows:
            operand = row.get(fold(key.name)) if key is not None else None
            value = operand.value(values) if operand is not None else None
            number = bucket_in(key, value) if key is not None else None
            if number is not None:
                writes.add(Region(f"{self.name}:{number}"))
            elif key is not None and key is self.table.rowid_column and value is None:
                reads = frozenset(
                    {Region.whole_table(self.name)}
                )  # the new key depends on the others
                inserted = self.name
            else:
                writes.add(Region.unspecified_rows(self.name))
            writes.update(self._column_names(row, values))
        if inserted is not None and len(rows) > 1:
            return self.wide._replace(read_set=reads)
        # This runs for every INSERT, and _replace() takes three times as long.
        wide = self.wide
        return Access(reads, frozenset(writes), wide.tables, wide.written, inserted=inserted)

    def _column_names(self, row: Cells, values: Sequence[Value]) -> Iterator[Region]:
        """Yield the names for the new values of named columns."""
        for name in row.keys() & self.columns.keys():
            operand = row[name]
            value = operand.value(values) if operand is not None else None
            if operand is not None and value is None:
                continue  # NULL equals nothing
            number = bucket_in(self.columns[name], value)
            yield (
                Region.unspecified_rows(self.name)
                if number is None
                else Region(f"{self.name}.{name}:{number}")
            )

    # SELECT

    def select(
        self, sources: Sequence[JoinedTable], where: int
    ) -> Callable[[Sequence[Value]], Access | None] | None:
        """Do the same as `find` for a query, whose first table is this one.

        The query for its keys has only one equality for each table, and LEFT JOINs. So it finds all rows that may
        take part, and the values that have no partner yet.
        """
        first, *joined = sources
        # WINDOW is no keyword everywhere: a column may have this name.
        stop = self.statement.find("GROUP", "HAVING", "ORDER", "LIMIT", start=where)
        found = self._equality(where + 1, stop, {first.alias})
        if found is None or self.key is None:
            return None
        if joined and any(self.table.is_rowid(token.name) for token in self.tokens[where:]):
            return None  # it may be a column of another table
        cells = [] if found.column is self.key else [(f"{self.name}:", first.alias, self.key)]
        earlier = {first.alias: self.table}
        text = f"{quote_name(self.table.name)} {quote_name(first.alias)}"
        for source in joined:
            join = _join(source, earlier)
            if join is None:
                return None
            text += join[0]
            cells += join[1]
            earlier[source.alias] = source.table
        # Without CAST a column may hold an infinite number, which the server cannot send.
        items = (f"CAST({_qualified(alias, c.name)} AS {c.affinity})" for _, alias, c in cells)
        text = (
            f"SELECT {', '.join(items)} FROM {text} WHERE {_qualified(first.alias, found.column.name)} "
            f"IN ({','.join('?' * len(found.operands))}) LIMIT {MOST_KEYS + 1}"
        )
        prefixes = tuple(prefix for prefix, _, _ in cells)
        tables, nothing = self.wide.tables, frozenset[Region]()
        unnamed = {Region.unspecified_rows(table) for table in tables}

        def names(values: Sequence[Value]) -> Access | None:
            reads = self._rows_by(found, values)
            if reads is None:
                return None
            if not prefixes:
                return Access(reads, nothing, tables, nothing)
            bound = bind_stored([operand.value(values) for operand in found.operands])
            if bound.templates:
                return None  # the server would take a text for a blob
            return Access(
                reads | unnamed, nothing, tables, nothing, item(text, bound.values), prefixes
            )

        return names

    def _rows_by(self, found: Equality, values: Sequence[Value]) -> frozenset[Region] | None:
        """Return the names for the rows that have one of the values in the column."""
        column = found.column
        finer = "" if column is self.key else f".{fold(column.name)}"
        names = {Region.unspecified_rows(self.name)}
        for operand in found.operands:
            number = bucket_in(column, operand.value(values))
            if number is None:
                return None
            names.add(Region(f"{self.name}{finer}:{number}"))
        return frozenset(names)

    # UPDATE and DELETE

    def _change(self) -> Callable[[Sequence[Value]], Access | None] | None:
        tokens, statement = self.tokens, self.statement
        key, where = self.key, statement.find("WHERE")
        if (
            key is None
            or where is None
            or statement.find("FROM", "LIMIT", "ORDER", start=3) is not None
            or has_query(tokens)
            or self.table.text.resolves_conflicts
        ):
            return None
        found = self._equality(where + 1, statement.returning, {self.name}, only_key=True)
        if found is None:
            return None
        if statement.verb == "DELETE":
            return lambda values: self._changed(found, {}, values)
        changes = self.clauses.changes
        # If more columns are set than the text says, a foreign key refers to the same table.
        if (
            changes is None
            or sorted(changes) != list(self.footprint.updated)
            or fold(key.name) in changes
        ):
            return None
        return lambda values: self._changed(found, changes, values)

    def _changed(self, found: Equality, changes: Cells, values: Sequence[Value]) -> Access | None:
        rows = self._rows_by(found, values)
        if rows is None:
            return None
        names = {Region.whole_table(self.name)} | (rows - {Region.unspecified_rows(self.name)})
        names.update(self._column_names(changes, values))
        return Access(rows, frozenset(names), self.wide.tables, self.wide.written)

    def _equality(
        self, start: int, stop: int | None, aliases: set[str], *, only_key: bool = False
    ) -> Equality | None:
        """Return an equality of the key, else one of another named column."""
        found = [*self.clauses.equalities(start, stop, aliases)]
        by_key = [each for each in found if each.column is self.key]
        others = [each for each in found if fold(each.column.name) in self.columns]
        return next(iter(by_key if only_key else [*by_key, *others]), None)


def _join(
    source: JoinedTable, earlier: Mapping[str, Table]
) -> tuple[str, list[tuple[str, str, Column]]] | None:
    """Return the JOIN for a query of keys, and the columns that name its rows, each with a prefix and an alias.

    None unless the key or a named column of the table equals a column of an `earlier` one.
    """
    table, name, key = source.table, fold(source.table.name), key_column(source.table)
    for link in source.links:
        own, other = (link[:2], link[2:]) if link[0] == source.alias else (link[2:], link[:2])
        if key is None or own[0] != source.alias or own[0] in earlier or other[0] not in earlier:
            continue
        column = key if own[1] == fold(key.name) else lookup_columns(table).get(own[1])
        partner = earlier[other[0]].column(other[1])
        if column and partner and _compares_unchanged(earlier[other[0]], partner, column):
            # The sides keep their order: the left one gives the collation.
            condition = f"{_qualified(*link[:2])} = {_qualified(*link[2:])}"
            text = f" LEFT JOIN {quote_name(name)} {quote_name(source.alias)} ON {condition}"
            if column is key:
                return text, [(f"{name}:", other[0], partner)]
            return text, [(f"{name}.{own[1]}:", other[0], partner), (f"{name}:", own[0], key)]
    return None


def _compares_unchanged(table: Table, column: Column, named: Column) -> bool:
    """Return whether a column of this table equals a named one only if their values share a bucket."""
    return column.affinity == named.affinity and has_buckets(table, column)


def _qualified(alias: str, column: str) -> str:
    return f"{quote_name(alias)}.{quote_name(column)}"
