"""Read a whole table in pages, for a new feed or after a reset.

The change log does not cover pre-existing rows. Each page comes from a different snapshot, which is
safe because concurrent changes also appear in the change log, and the feed reads the log
afterwards.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.capture_triggers import LoggedTable, key_columns, logged_table
from pyrqlite._feed import log_reader
from pyrqlite._feed.log_reader import LogHead, LogPosition, Subset
from pyrqlite._plan.binding.result_columns import EXACT, HEX
from pyrqlite._plan.packing.packed_query import WrongForm
from pyrqlite._protocol.messages import Rows
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.literals import literal, string_literal
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._transport.sans_io import Flow
from pyrqlite.types import Value


class CopyPage(NamedTuple):
    """One page of a table's rows, in key order."""

    head: LogHead
    rows: Rows
    is_end: bool
    # A row has the same primary key as another row, which takes a NULL in the key.
    has_shared_key: bool


def parents_first(schema: Schema, names: Collection[str]) -> list[str]:
    """Sort case-folded table names so that parents precede children, as far as cycles allow.

    Ties go to the older table, so that creating a table does not disturb a snapshot in progress.
    """
    stack = sorted(names, key=lambda name: schema.objects[name][0].place, reverse=True)
    unseen = set(names)
    ordered: dict[str, None] = {}

    while stack:
        table = stack[-1]
        unseen.discard(table)

        parents = [key.parent for key in schema.tables[table].foreign_keys if key.parent in unseen]
        if parents:
            stack.append(parents[0])
        else:
            ordered[stack.pop()] = None
    return list(ordered)


def in_copy_order(table: Table) -> LoggedTable:
    """Return the table's `LoggedTable`, with `key` set to the columns used for pagination.

    Pages are ordered by the primary key, or by the rowid if the primary key can contain NULL.
    """
    logged = logged_table(table)
    if table.rowid_name is None or all(column.not_null for column in table.primary_key):
        return logged
    return logged._replace(key=(table.rowid_name,), collations=("BINARY",))


def read_copy(
    session: Session,
    position: LogPosition,
    table: LoggedTable,
    after: Sequence[Value],
    subset: Subset | None,
    nullable: LoggedTable | None,
) -> Flow[CopyPage]:
    """Return the page that follows the key `after`, or the first page if `after` is empty.

    `nullable` is the table with its primary key, if that key can contain NULL.

    Size limits and errors are the same as for `LogReader.read_page`.
    """
    packing = EXACT
    while True:
        queries = [_query(table, after, packing)]
        if nullable is not None:
            queries.append(_shared_key_query(table, after, nullable))
        head, [result, *shared] = yield from log_reader.read_with_head(
            session, position, position.seq, queries, subset=subset
        )

        try:
            rows = sorted(log_reader.rows_in(result), key=lambda row: row[0])
        except WrongForm:
            packing = HEX
            continue

        # Each row starts with the running total of bytes.
        is_too_large = any(row[0] > log_reader.PAGE_BYTES for row in rows)
        is_full = is_too_large or len(rows) == log_reader.PAGE_ROWS
        has_shared_key = any(found.check().values for found in shared)
        return CopyPage(head, [row[1:] for row in rows], not is_full, has_shared_key)


def _query(table: LoggedTable, after: Sequence[Value], packing: str) -> str:
    """Build the query for a page. Each row is a running byte total followed by the columns."""
    source = f"{quote_name(table.name)} AS t"
    key = [f"t.{quote_name(column)}" for column in table.key]
    columns = [f"t.{quote_name(column)}" for column in table.columns]
    names = key_columns(len(key))

    listed = ", ".join(f"{value} AS {name}" for value, name in zip(key, names, strict=True))
    sized = (
        f"SELECT {listed}, 1 + {log_reader.size_of(columns)} AS size {_page_source(table, after)}"
    )
    summed = (
        f"SELECT *, sum(size) OVER (ORDER BY {_collated(table, names)}) AS bytes FROM ({sized})"
    )

    select_list = log_reader.packed(["c.bytes", *columns], packing)
    return (
        f"SELECT {select_list} FROM ({summed}) AS c"
        f" CROSS JOIN {source} ON {log_reader.has_key(table)}"
        f" WHERE c.bytes - c.size <= {log_reader.PAGE_BYTES}"
    )


def _shared_key_query(table: LoggedTable, after: Sequence[Value], keyed: LoggedTable) -> str:
    """Build a query that has a row if the primary key of a row in the page is not unique."""
    names = key_columns(len(keyed.key))
    pairs = zip(keyed.key, names, strict=True)
    listed = ", ".join(f"t.{quote_name(column)} AS {name}" for column, name in pairs)
    has_null = join_terms(" OR ", [f"c.{name} IS NULL" for name in names])
    second_row = (
        f"SELECT 1 FROM {quote_name(table.name)} AS t WHERE {log_reader.has_key(keyed)}"
        " LIMIT 1 OFFSET 1"
    )
    return (
        f"SELECT 1 FROM (SELECT {listed} {_page_source(table, after)}) AS c"
        f" WHERE ({has_null}) AND ({second_row}) LIMIT 1"
    )


def _page_source(table: LoggedTable, after: Sequence[Value]) -> str:
    """Return the clauses from FROM to LIMIT that select a page's rows as `t`."""
    key = [f"t.{quote_name(column)}" for column in table.key]
    is_later = "1"
    if len(after) == len(key):
        literals = [_literal(value) for value in after]
        is_later = f"({', '.join(key)}) > ({_collated(table, literals)})"

    return (
        f"FROM {quote_name(table.name)} AS t WHERE {is_later}"
        f" ORDER BY {_collated(table, key)} LIMIT {log_reader.PAGE_ROWS}"
    )


def _collated(table: LoggedTable, values: Sequence[str]) -> str:
    pairs = zip(values, table.collations, strict=True)
    return ", ".join(f"{value} COLLATE {quote_name(collation)}" for value, collation in pairs)


def _literal(value: Value) -> str:
    if isinstance(value, int | float):
        return f"({literal(value)})"
    if not isinstance(value, str):
        return literal(value)

    data = value.encode(errors="surrogateescape")
    is_valid = data.decode(errors="replace") == value
    if is_valid:
        return string_literal(value)
    return f"CAST(x'{data.hex()}' AS TEXT)"
