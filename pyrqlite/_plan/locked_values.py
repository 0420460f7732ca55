"""Let a commit check that the rows which FOR UPDATE returned still have their values.

Other programs ignore the driver's locks, and set no versions in untracked tables. So the query also
selects the columns that it uses in its locked rows, and the commit compares them, on every node.
Other columns may change, as when a job's worker reports its progress on a second connection.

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

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.where_terms import ScopeEntry
from pyrqlite._protocol.messages import WireStatement, wire_statement
from pyrqlite._protocol.sql_errors import OTHER_ROW, fail_with
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.parameters import bind_rows
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite.types import Value

# The query's own columns and the added ones must fit within SQLite's limit of 2,000.
_MAX_COLUMNS = 500
_VALUES_PER_STATEMENT = 10_000


class _LockedTable(NamedTuple):
    name: str
    alias: str  # quoted
    expressions: list[str]  # the primary key comes first
    key_width: int


class LockedValues:
    """The values of the rows that a query locks. If `width` is 0, there is nothing to check.

    `query` selects them in `width` extra columns.
    """

    def __init__(
        self, statement: Statement, entries: Sequence[ScopeEntry], schema: Schema | None
    ) -> None:
        self.query = statement
        self.width = 0
        self._tables: list[_LockedTable] = []

        root = statement.tree
        select = root.select if isinstance(root, tree.Query) else None
        if schema is None or select is None or select.from_ is None:
            return

        used = None if root.has(tree.Star) else names_in(root)
        added: list[str] = []
        for entry in entries:
            table = entry.table
            if table is None or table.kind != "table" or not table.primary_key:
                continue
            if fold(table.name) in schema.tracked:
                continue

            alias = quote_name(entry.alias)
            expressions = list(_expressions(table, alias, used))
            if len(added) + len(expressions) > _MAX_COLUMNS:
                continue
            self._tables.append(
                _LockedTable(table.name, alias, expressions, len(table.primary_key))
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
        statements = []
        start = len(rows[0]) - self.width if rows else 0
        for table in self._tables:
            stop = start + len(table.expressions)
            # A join can repeat a row. An outer join can have none, and then the key is NULL.
            distinct = dict.fromkeys(tuple(row[start:stop]) for row in rows)
            locked = [row for row in distinct if None not in row[: table.key_width]]

            count = _VALUES_PER_STATEMENT // len(table.expressions)
            for first in range(0, len(locked), count):
                statements.append(_assertion(table, locked[first : first + count]))
            start = stop
        return statements


def _expressions(table: Table, alias: str, used: Collection[str] | None) -> Iterator[str]:
    """Yield the SQL for a row's key and other values. `used` is None if the query uses them all."""
    for column in table.primary_key:
        yield f"{alias}.{quote_name(column.name)}"

    # A node's SQLite may compute a generated column differently, so compare what it is made from.
    generated = {fold(column.name) for column in table.columns if column.hidden}
    for column in table.insertable:
        is_used = used is None or fold(column.name) in used or not generated.isdisjoint(used)
        if column.primary_key or not is_used:
            continue

        value = f"{alias}.{quote_name(column.name)}"
        if column.affinity in ("INTEGER", "REAL"):
            yield value
        else:  # bytes need no collation, and no valid UTF-8
            yield f"iif(typeof({value}) = 'text', CAST({value} AS BLOB), {value})"


def _assertion(table: _LockedTable, rows: Sequence[Sequence[Value]]) -> WireStatement:
    seen, values = bind_rows([value for row in rows for value in row], len(table.expressions))
    terms = (f"{sql} IS _pyrqlite_seen.column{n}" for n, sql in enumerate(table.expressions, 1))
    text = (
        f"SELECT {fail_with(OTHER_ROW)} FROM ({seen}) AS _pyrqlite_seen "
        f"WHERE NOT EXISTS (SELECT 1 FROM main.{quote_name(table.name)} AS {table.alias} "
        f"WHERE {join_terms(' AND ', terms)})"
    )
    return wire_statement(text, values)
