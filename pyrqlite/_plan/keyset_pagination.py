"""Keyset pagination: read a query in pages, each starting after the previous page's last key.

>>> schema = make_schema("CREATE TABLE star(id INTEGER PRIMARY KEY, name, mass)")
>>> pages = plan_pages(parse("SELECT name FROM star WHERE mass > ?"), [2], schema)
>>> print(pages.after([500], size=100).statement.text)
SELECT "star"."id", name FROM star WHERE ("star"."id") > (?2) AND (mass > ?1)
ORDER BY "star"."id" LIMIT ?3 OFFSET ?4

rqlite has no server-side cursors and sends each result in a single response. Pagination lets
a stream read a large result in bounded memory. Unlike OFFSET pagination, later pages
cost no more than the first.

A query can be paginated only if it satisfies these rules:

    rule                                          without it
    joins match at most one row each              a page could end between rows with the same key
    the key is unique and a prefix of the order   pages would skip or repeat rows
    NULL keys sort first or cannot occur          `key > ?` would never find them
    pages seek in the index that the query uses   row order could change, or each page would scan

`plan_pages` checks the first three rules against the schema. The last depends on the server's query
planner: send `PaginationPlan.checks` and pass the results to `PaginationPlan.is_confirmed`.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import has_subquery, ordered_value, value_of
from pyrqlite._plan.binding.where_terms import ScopeEntry, compare_like_parameter, own_entries
from pyrqlite._plan.determinism.row_order.functional_dependencies import is_aggregate
from pyrqlite._protocol.messages import WireResult, WireStatement, first_error, wire_statement
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.parameters import apply_templates, bind_stored, numbering
from pyrqlite._sql.schema import Column, Schema, Table
from pyrqlite._sql.statement import ParameterizedStatement, Statement, parse
from pyrqlite._sql.text_edits import splice
from pyrqlite._sql.volatile_functions import sources_of
from pyrqlite.types import Value

ALL = -1  # the LIMIT that means no limit
_JOINS = frozenset({"INNER", "LEFT", "OUTER", "JOIN"})
# Matches a simple loop in EXPLAIN QUERY PLAN. Other work, such as a sort, would be repeated for
# every page.
_LOOP = re.compile(
    r"(?:SCAN|SEARCH) (?P<table>\S+)"
    r"(?: USING (?:(?:COVERING )?INDEX (?P<index>\S+)|(?:INTEGER )?PRIMARY KEY))?"
    r"(?: \((?P<range>.*)\))?(?: LEFT-JOIN)?"
)


class PageQuery(NamedTuple):
    """A query and its parameters: one page, or the whole query."""

    statement: Statement
    values: Sequence[Value]

    def bind(self) -> ParameterizedStatement:
        """Bind the parameters without adapters, because they are already SQLite values."""
        statement = self.statement
        bound = bind_stored(self.values)
        text = apply_templates(statement.text, statement.placeholders, bound.templates)
        return ParameterizedStatement(statement, statement.variant(text), bound.values)


@dataclass(frozen=True)
class PaginationPlan:
    """Builds the query for each page of one SELECT with its parameters."""

    whole: PageQuery
    head: str  # SELECT and FROM
    condition: str
    later_condition: str  # the WHERE condition for every page but the first
    key: Sequence[str]  # the key columns, as SQL
    places: Sequence[int]  # the positions of the key columns in a result row
    hidden: int  # the number of key columns prepended to each row
    is_descending: bool
    limit: int
    offset: int
    definitions: Sequence[str]  # the CREATE statements that this plan depends on
    tables: frozenset[str]  # case-folded

    def after(self, key: Sequence[Value], size: int) -> PageQuery:
        """Return the query for `size` rows after `key`. An empty key selects the first page."""
        offset = 0 if key else self.offset
        return self._page(key, self.is_descending, size, offset)

    def down_to(self, key: Sequence[Value]) -> PageQuery:
        """Return the query for the first page of a descending result, if that page ends at `key`."""
        marks = [f"?{len(self.whole.values) + number}" for number in range(1, len(key) + 1)]
        condition = f"({','.join(self.key)}) >= ({','.join(marks)}) AND ({self.condition})"
        whole = PageQuery(self.whole.statement, [*self.whole.values, *key])
        return replace(self, whole=whole, condition=condition).after((), ALL)

    def last_row(self) -> PageQuery:
        """Return the query for the row with the last key."""
        return self._page((), not self.is_descending, size=1, offset=0)

    def _page(self, key: Sequence[Value], is_descending: bool, size: int, offset: int) -> PageQuery:
        values = [*self.whole.values, *key, size, offset]
        numbers = range(len(self.whole.values) + 1, len(values) + 1)
        *key_marks, limit_mark, offset_mark = [f"?{number}" for number in numbers]

        if is_descending:
            operator = "<"
            order = ",".join(f"{column} DESC" for column in self.key)
        else:
            operator = ">"
            order = ",".join(self.key)

        condition = self.condition
        if key:
            is_past_key = f"({','.join(self.key)}) {operator} ({','.join(key_marks)})"
            condition = f"{is_past_key} AND {self.later_condition}"

        text = (
            f"{self.head} WHERE {condition} "
            f"ORDER BY {order} LIMIT {limit_mark} OFFSET {offset_mark}"
        )
        return PageQuery(parse(text), values)

    def key_of(self, row: Sequence[Value]) -> tuple[Value, ...]:
        """Extract the pagination key from a result row."""
        return tuple(row[place] for place in self.places)

    def schema_check(self) -> WireStatement:
        """Return a query that yields 1 if the plan's tables and unique indexes are unchanged."""
        count = len(self.definitions)
        marks = ",".join("?" * count)
        text = f"SELECT count(*) = {count} FROM main.sqlite_schema WHERE sql IN ({marks})"
        return wire_statement(text, self.definitions)

    def checks(self) -> list[WireStatement]:
        """Return the statements that check whether pagination is safe. See `is_confirmed`."""
        whole = self.whole.bind()
        sample_page = self.after([0] * len(self.key), size=1000).bind()
        wire_statements = [self.schema_check()]
        for query in (whole, sample_page):
            explain = f"EXPLAIN QUERY PLAN {query.statement.text}"
            wire_statements.append(wire_statement(explain, query.values))

        # Extensions may define aggregate functions that the driver does not know.
        calls = self.whole.statement.tree.walk(tree.FunctionCall)
        names = sorted({call.function for call in calls})
        if names:
            marks = ",".join("?" * len(names))
            text = (
                f"SELECT 1 FROM pragma_function_list WHERE type <> 's' AND lower(name) IN ({marks})"
            )
            wire_statements.append(wire_statement(text, names))
        return wire_statements

    def is_confirmed(self, results: Sequence[WireResult]) -> bool:
        """Return whether the results of `checks` allow paging.

        The schema must be unchanged, and the query must not call an aggregate. The original query
        and the page query must both be simple loops that start with the same table and index, and
        the page query must seek to its key.
        """
        if first_error(results) is not None:
            return False

        schema, whole, page, *aggregates = (result.values for result in results)
        is_schema_unchanged = schema[0][0]
        if not is_schema_unchanged or not page or any(aggregates):
            return False

        loops = []
        for row in whole + page:
            loop = _LOOP.fullmatch(row[-1])
            if loop is None:
                return False
            loops.append(loop)
        unpaged = loops[0]
        paged = loops[len(whole)]

        operator = "<" if self.is_descending else ">"
        marks = "?" if len(self.key) == 1 else f"({','.join('?' * len(self.key))})"
        seeks = f"{operator}{marks}" in (paged["range"] or "")
        return seeks and paged.group("table", "index") == unpaged.group("table", "index")


class _PagedTable(NamedTuple):
    """A table in the paginated query's FROM clause."""

    alias: str  # folded
    table: Table
    fixed: set[Column]  # columns constrained to equal a constant or an earlier table's column

    def column(self, value: tree.AstNode | None) -> Column | None:
        """Resolve an expression to a column of this table, or return None.

        Ambiguous names need no check here, because SQLite rejects the query.
        """
        if not isinstance(value, tree.Reference):
            return None
        if value.table is not None and value.table.folded != self.alias:
            return None
        return self.table.column(value.name.text)


def plan_pages(
    statement: Statement, values: Sequence[Value], schema: Schema
) -> PaginationPlan | None:
    """Return a pagination plan, or None if the query cannot be paginated."""
    # Number all placeholders, so that page queries can add and omit parameters.
    numbered = splice(statement.text, numbering(statement.placeholders.all))
    statement = statement.variant(numbered)

    query = statement.tree
    if not isinstance(query, tree.Query):
        return None
    select = query.select
    if not select or not select.from_ or not _is_row_by_row(query, select):
        return None

    sources = _sources(query, select.from_, schema)
    if not sources:
        return None

    limit, offset = _limit_and_offset(query, values)
    key = _key(query, select, sources[0])
    if not key or limit is None or offset is None:
        return None

    whole = PageQuery(statement, values)
    return _pages(whole, select, sources, key, _is_descending(query), limit=limit, offset=offset)


def _limit_and_offset(query: tree.Query, values: Sequence[Value]) -> tuple[int | None, int | None]:
    """Return (LIMIT, OFFSET). Either value is None if it is not a plain integer."""
    if not query.limit:
        return ALL, 0

    offset = _integer(query.limit.offset, values) if query.limit.offset else 0
    return _integer(query.limit.count, values), offset


def _pages(
    whole: PageQuery,
    select: tree.Select,
    sources: Sequence[_PagedTable],
    key: Sequence[Column],
    is_descending: bool,
    limit: int,
    offset: int,
) -> PaginationPlan:
    """Build a plan that paginates by `key`, which consists of columns of the first FROM table.

    If the query does not select all of these columns, they are prepended to its select list.
    """
    assert select.from_ is not None
    statement = whole.statement
    first = sources[0]

    names = [f"{quote_name(first.alias)}.{quote_name(column.name)}" for column in key]
    selected = [first.column(entry.value) for entry in _leading_entries(select)]
    if all(column in selected for column in key):
        added = []
        places: Sequence[int] = [selected.index(column) for column in key]
    else:
        added = names
        places = range(len(key))

    entries = statement.text[select.columns[0].start : select.from_.stop]
    later = [
        f"({_without_start(statement, part, first, key[0], is_descending)})"
        for part in tree.conjuncts(select.where)
    ]

    return PaginationPlan(
        whole,
        head=f"SELECT {', '.join([*added, entries])}",
        condition=statement.text_of(select.where) if select.where else "1",
        later_condition=join_terms(" AND ", later) or "1",
        key=names,
        places=places,
        hidden=len(added),
        is_descending=is_descending,
        limit=max(limit, ALL),
        offset=offset,
        definitions=_definitions(sources),
        tables=frozenset(fold(source.table.name) for source in sources),
    )


def _definitions(sources: Sequence[_PagedTable]) -> list[str]:
    """Return the CREATE statements of these tables and of their unique indexes."""
    definitions = set()
    for source in sources:
        definitions.add(source.table.sql)
        definitions.update(index.sql for index in source.table.indexes if index.unique)
    return sorted(definitions - {""})


def _without_start(
    statement: Statement,
    part: tree.Expression,
    source: _PagedTable,
    key: Column,
    is_descending: bool,
) -> str:
    """Return the SQL for a WHERE condition, as it should appear after the first page.

    A bound at which the scan starts, such as `id > 100`, is removed. It is redundant by then, and
    SQLite might seek to it and rescan all earlier rows for every page.
    """

    def is_bound(column: tree.Expression, value: tree.Expression) -> bool:
        # A cast or collation may compare values in a different order from the key.
        is_plain = not any(value.has(kind) for kind in (tree.Reference, tree.Cast, tree.Collate))
        return is_plain and source.column(column) == key

    match part:
        case tree.Binary(left, "<" | "<=" | ">" | ">=" as operator, right):
            starts_at_right = ("<" in operator) == is_descending
            if starts_at_right and is_bound(left, right):
                return "1"
            if not starts_at_right and is_bound(right, left):
                return "1"
        case tree.Between(column, False, low, high):
            if is_descending:
                start, end = high, low
                operator = ">="
            else:
                start, end = low, high
                operator = "<="
            if is_bound(column, start):
                return f"{statement.text_of(column)} {operator} ({statement.text_of(end)})"

    return statement.text_of(part)


def _is_row_by_row(query: tree.Query, select: tree.Select) -> bool:
    """Return whether each result row depends on a single input row.

    Aggregates defined by extensions are not detected here.
    """
    if select.is_distinct or select.group or select.having or select.windows or sources_of(query):
        return False
    if any(map(is_aggregate, query.walk(tree.FunctionCall))):
        return False

    # Numbering the placeholder would change the name of an unaliased column.
    columns = select.walk(tree.ResultColumn)
    if any(column.has(tree.Parameter) and not column.alias for column in columns):
        return False

    return not has_subquery(query)


def _sources(query: tree.Query, from_: tree.From, schema: Schema) -> list[_PagedTable]:
    """Return the tables in FROM.

    Return [] if any join can match several rows, or if any item is not an ordinary table.
    """
    if not all(_JOINS.issuperset(source.join) for source in from_.sources):
        return []

    entries = own_entries(query, schema)
    tables: list[_PagedTable] = []
    for place, entry in enumerate(entries):
        table = entry.table
        if table is None or table.kind != "table":
            return []

        fixed = _fixed_columns(entry, table, entries[:place])
        if tables and not any(fixed.issuperset(key) for key in _unique_keys(table)):
            return []
        tables.append(_PagedTable(entry.alias, table, fixed))
    return tables


def _fixed_columns(entry: ScopeEntry, table: Table, earlier: Sequence[ScopeEntry]) -> set[Column]:
    fixed = set()
    for term in entry.terms:
        other = term.partner
        if term.is_constant:
            fixed.add(term.column)
        elif other is not None and other.entry in earlier:
            if compare_like_parameter(table, term.column, other.table, other.column):
                fixed.add(term.column)
    return fixed


def _unique_keys(table: Table) -> Iterator[list[Column]]:
    """Yield the keys that are unique under their columns' own collations."""
    if table.rowid_column is not None:
        yield [table.rowid_column]

    for index in table.unique_indexes:
        if index.partial:
            continue

        names = filter(None, index.columns)
        columns = list(filter(None, map(table.column, names)))

        own_collations = [table.collation(column) for column in columns]
        if own_collations == [collation.upper() for collation in index.collations]:
            yield columns


def _key(query: tree.Query, select: tree.Select, source: _PagedTable) -> list[Column]:
    """Return a unique key that matches the query's row order, or [] if there is none.

    Pages would skip or repeat rows unless the key is unique and a prefix of the sort order.
    """
    table = source.table
    keys = []
    for key in _unique_keys(table):
        keys.append([column for column in key if column not in source.fixed])
    if not all(keys):  # WHERE fixes a whole key, so one page is enough
        return []

    if not (query.order or _is_read_by_primary_key(source)):
        return _hidden_rowid(table)

    order = _row_order(query, select, source)
    for key in keys:
        if order[: len(key)] == key and _finds_nulls(key, table, query):
            return key
    return []


def _is_read_by_primary_key(source: _PagedTable) -> bool:
    table = source.table
    if table.without_rowid or table.rowid_column:
        return True
    return not source.fixed.isdisjoint(table.primary_key[:1])


def _hidden_rowid(table: Table) -> list[Column]:
    """Return the rowid as a key.

    Return [] if the table has no index, because VACUUM may then renumber its rowids.
    """
    if table.indexes and table.rowid_name:
        return [Column(table.rowid_name, "INTEGER", not_null=True)]
    return []


def _row_order(query: tree.Query, select: tree.Select, source: _PagedTable) -> list[Column | None]:
    """Return the sort columns, or [] if a row-value comparison cannot express the order."""
    order: Sequence[Column | None] = []
    if not query.order:
        # Without ORDER BY, SQLite returns rows in primary key storage order.
        if not any(key.is_descending for key in source.table.definition.walk(tree.PrimaryKey)):
            order = source.table.primary_key
    elif _has_one_direction(query):
        order = [source.column(ordered_value(term, select)) for term in query.order]

    return [column for column in order if column not in source.fixed]


def _has_one_direction(query: tree.Query) -> bool:
    directions = {term.direction or "ASC" for term in query.order}
    return len(directions) == 1 and not any(term.nulls for term in query.order)


def _is_descending(query: tree.Query) -> bool:
    return any(term.direction == "DESC" for term in query.order)


def _finds_nulls(key: list[Column], table: Table, query: tree.Query) -> bool:
    """Return whether pagination would return all rows whose key contains NULL.

    Later pages use `key > ?`, which never matches NULL. The key must therefore be NOT NULL, or be a
    single column in ascending order, where NULLs come first.
    """
    if all(column.not_null or column is table.rowid_column for column in key):
        return True
    return len(key) == 1 and not _is_descending(query)


def _leading_entries(select: tree.Select) -> Iterator[tree.ResultColumn]:
    """Yield the result columns before the first `*`.

    The positions of later columns depend on how many columns the `*` expands to.
    """
    for entry in select.columns:
        if isinstance(entry, tree.Star):
            return
        yield entry


def _integer(expression: tree.Expression, values: Sequence[Value]) -> int | None:
    value = value_of(expression, values)
    return value if isinstance(value, int) else None
