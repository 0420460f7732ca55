"""Let a commit check that the rows which FOR UPDATE returned still have their values.

Other programs ignore the driver's locks, and set no versions in untracked tables. So the query also
selects the columns that it uses in its locked rows, and the commit compares them, on every node.
Other columns may change, as when a job's worker reports its progress on a second connection. A query
that combines rows cannot select their columns, so it has a separate `source_query`.

>>> from pyrqlite._plan.binding.where_terms import own_entries
>>> schema = make_schema("CREATE TABLE stock(id INTEGER PRIMARY KEY, sold INT)")
>>> query = parse("SELECT sold + 1 FROM stock WHERE id = 1 FOR UPDATE")
>>> values = LockedValues(query, own_entries(query.tree, schema), schema)
>>> print(values.query.text)
SELECT sold + 1 , "stock"."id" AS _pyrqlite_value0, "stock"."sold" AS _pyrqlite_value1 FROM stock WHERE id = 1
>>> [[_, *parameters]] = values.assertions([(6, 1, 5)])
>>> parameters
[1, 5]
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import batched
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.where_terms import ScopeEntry
from pyrqlite._plan.determinism.row_order.functional_dependencies import has_aggregate
from pyrqlite._plan.row_locks import MAX_KEY_VALUES
from pyrqlite._protocol.messages import WireStatement, wire_statement
from pyrqlite._protocol.sql_errors import OTHER_ROW, fail_with
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.parameters import bind_rows
from pyrqlite._sql.schema import Column, Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite.types import Value

# The query's own columns and the added ones must fit within SQLite's limit of 2,000.
_MAX_COLUMNS = 500
_VALUES_PER_STATEMENT = 10_000
# In a `source_query`, a longer value is compared by its size. Otherwise, `sum(length(body))` would
# download every body, and copy it to the Raft log.
_MAX_SOURCE_BYTES = 256


class _LockedTable(NamedTuple):
    name: str
    alias: str  # quoted
    expressions: list[str]  # the columns of `_search_key` come first
    key_width: int
    has_primary_key: bool


class LockedValues:
    """The values of the rows that a query locks. If `width` is 0, there is nothing to check.

    `query` selects them in `width` extra columns. `original` is the application's query, if
    `statement` is its `source_query`.
    """

    def __init__(
        self,
        statement: Statement,
        entries: Sequence[ScopeEntry],
        schema: Schema | None,
        original: Statement | None = None,
    ) -> None:
        self.query = statement
        self.width = 0
        self._tables: list[_LockedTable] = []
        self._has_join = False

        root = statement.tree
        select = root.select if isinstance(root, tree.Query) else None
        if schema is None or select is None or select.from_ is None:
            return

        self._has_join = len(select.from_.sources) > 1
        written = (original or statement).tree
        used = None if written.has(tree.Star) else names_in(written)
        added: list[str] = []
        for entry in entries:
            table = entry.table
            if table is None or table.kind != "table" or fold(table.name) in schema.tracked:
                continue

            alias = quote_name(entry.alias)
            key = _search_key(table, used)
            expressions = list(_expressions(table, alias, key, used, is_source=bool(original)))
            if not expressions or len(added) + len(expressions) > _MAX_COLUMNS:
                continue
            self._tables.append(
                _LockedTable(table.name, alias, expressions, len(key), bool(table.primary_key))
            )
            added += expressions

        if added:
            text = statement.text
            start = select.from_.start
            columns = "".join(f", {sql} AS _pyrqlite_value{n}" for n, sql in enumerate(added))
            clause = "\nFOR UPDATE" if statement.locks else ""
            self.query = statement.variant(f"{text[:start]}{columns} {text[start:]}{clause}")
            self.width = len(added)

    def assertions(self, rows: Sequence[Sequence[Value]]) -> list[WireStatement]:
        """Return statements that fail unless the locked rows are as in this result of `query`."""
        if len(rows) > MAX_KEY_VALUES:  # the Raft log would get a copy of the table
            return []

        statements = []
        start = len(rows[0]) - self.width if rows else 0
        for table in self._tables:
            stop = start + len(table.expressions)
            distinct = dict.fromkeys(tuple(row[start:stop]) for row in rows)  # a join repeats rows
            locked = [row for row in distinct if self._is_stored(table, row)]

            count = _VALUES_PER_STATEMENT // len(table.expressions)
            statements += [_assertion(table, part) for part in batched(locked, count)]
            start = stop
        return statements

    def _is_stored(self, table: _LockedTable, row: Sequence[Value]) -> bool:
        """Return False for the NULLs of an outer join that has found no row."""
        if table.has_primary_key:
            return None not in row[: table.key_width]
        return not self._has_join or any(value is not None for value in row)


def source_query(statement: Statement) -> Statement | None:
    """Return a query with a row for each row that `statement` combines, or None if it has none.

    Its LIMIT is one further parameter.

    >>> print(source_query(parse("SELECT sum(n) FROM t WHERE a = ? FOR UPDATE")).text)
    SELECT 1 FROM t WHERE a = ?1 LIMIT ?2
    """
    query = statement.tree
    if not isinstance(query, tree.Query) or query.select is None:
        return None

    select = query.select
    is_aggregated = any(has_aggregate(node) for node in (*select.columns, *query.order))
    if select.from_ is None or not (select.is_distinct or select.group or is_aggregated):
        return None

    # WHERE may refer to the alias of a result column.
    names = names_in(select.from_) | (names_in(select.where) if select.where else set())
    results = ["1"]
    for column in select.columns:
        if not isinstance(column, tree.ResultColumn) or has_aggregate(column):
            continue
        if column.alias and column.alias.folded in names:
            results.append(statement.numbered(column.start, column.stop))

    rows = statement.numbered(select.from_.start, (select.where or select.from_).stop)
    limit = statement.placeholders.count + 1
    return statement.variant(f"SELECT {', '.join(results)} {rows} LIMIT ?{limit}")


def _search_key(table: Table, used: Collection[str] | None) -> Sequence[Column]:
    """Return the columns by which the commit finds a row. Implicit rowids can differ by node."""
    if table.primary_key:
        return table.primary_key

    for index in sorted(table.indexes, key=lambda index: index not in table.unique_indexes):
        column = table.column(index.columns[0] or "")
        if column is not None and not column.hidden and (used is None or fold(column.name) in used):
            return [column]
    return []


def _expressions(
    table: Table,
    alias: str,
    key: Sequence[Column],
    used: Collection[str] | None,
    *,
    is_source: bool,
) -> Iterator[str]:
    """Yield the SQL for a row's key and other values. `used` is None if the query uses them all."""
    for column in key:
        yield f"{alias}.{quote_name(column.name)}"

    # A node's SQLite may compute a generated column differently, so compare what it is made from.
    generated = {fold(column.name) for column in table.columns if column.hidden}
    for column in table.insertable:
        is_used = used is None or fold(column.name) in used or not generated.isdisjoint(used)
        if column in key or not is_used:
            continue

        value = f"{alias}.{quote_name(column.name)}"
        if column.affinity in ("INTEGER", "REAL"):
            yield value
            continue

        # Bytes need no collation, and no valid UTF-8.
        compared = f"iif(typeof({value}) = 'text', CAST({value} AS BLOB), {value})"
        if is_source:
            size = f"octet_length({value})"
            compared = f"iif({size} > {_MAX_SOURCE_BYTES}, {size}, {compared})"
        yield compared


def _assertion(table: _LockedTable, rows: Sequence[Sequence[Value]]) -> WireStatement:
    seen, values = bind_rows([value for row in rows for value in row], len(table.expressions))
    source = f"main.{quote_name(table.name)} AS {table.alias}"
    if not table.has_primary_key:  # a search for each row could scan the table each time
        if table.key_width:
            key = table.expressions[0]
            source += f" WHERE {key} IN (SELECT column1 FROM _pyrqlite_seen)"
            if any(row[0] is None for row in rows):
                source += f" OR {key} IS NULL"

        stored = f"SELECT {', '.join(table.expressions)} FROM {source}"
        missing = f"WITH _pyrqlite_seen AS ({seen}) SELECT * FROM _pyrqlite_seen EXCEPT {stored}"
        return wire_statement(f"SELECT {fail_with(OTHER_ROW)} FROM ({missing})", values)

    terms = (f"{sql} IS _pyrqlite_seen.column{n}" for n, sql in enumerate(table.expressions, 1))
    text = (
        f"SELECT {fail_with(OTHER_ROW)} FROM ({seen}) AS _pyrqlite_seen "
        f"WHERE NOT EXISTS (SELECT 1 FROM {source} WHERE {join_terms(' AND ', terms)})"
    )
    return wire_statement(text, values)
