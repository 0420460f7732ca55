"""Pack the rows of a RETURNING: each is a JSON array of exact values, with the rowid of an inserted row.

    UPDATE t SET a = 1 RETURNING a, b

is sent as one text of two statements, where e() is an expression of `_plan/binding/result_columns.py`:

    DELETE FROM _pyrqlite_versions WHERE 0 RETURNING 1;
    UPDATE t SET a = 1 RETURNING json_array(e(a), e(b))

rqlite returns the rows of a write only if its own parser finds a RETURNING, and that parser knows just a part of
SQLite's syntax. But it reads only the first statement of a text, and the rows are those of the last one. So it
never sees the user's statement, and can neither overlook nor rewrite it. The first statement changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyrqlite._cache import sized_cache
from pyrqlite._plan.binding.result_columns import MAX_ARGUMENTS
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._plan.packing.packed_query import unpack_rows
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import Rows
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Column, Schema, Table, View, written_table
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError

PREAMBLE = f"DELETE FROM {VERSIONS} WHERE 0 RETURNING 1;"


@dataclass(frozen=True)
class PackedReturning:
    """A statement whose RETURNING shows each row as a JSON array, or as several if the row is wide."""

    # The statement before its RETURNING.
    head: str
    # ORDER BY and LIMIT, which follow it.
    tail: str
    # The SQL of each value; only that of a plain column begins with the quoted table and a dot.
    # If `with_rowid`, the last one is the rowid.
    values: tuple[str, ...]
    # Names and declared types.
    columns: tuple[tuple[str, str], ...]
    with_rowid: bool

    def text(self, packing: str) -> str:
        """Return the statement to send, with a packing of `_plan/binding/result_columns.py`."""
        return f"{PREAMBLE}{self.head}RETURNING {','.join(self.arrays(packing))}{self.tail}"

    def arrays(self, packing: str) -> Sequence[str]:
        """Return the SQL of the arrays of a row."""
        return _arrays(self.values, len(self.columns), packing)

    def rows(self, packed: Sequence[Sequence[str]]) -> tuple[Rows, int | None]:
        """Return the rows in the server's result, and the rowid of the last one."""
        parts = (unpack_rows(part, "surrogateescape") for part in zip(*packed, strict=True))
        rows: Rows = [sum(row, ()) for row in zip(*parts, strict=True)]
        if not self.with_rowid:
            return rows, None
        return [row[:-1] for row in rows], rows[-1][-1] if rows else None


@sized_cache
def _arrays(values: tuple[str, ...], shown: int, packing: str) -> Sequence[str]:
    packed = [*map(packing.format, values[:shown]), *values[shown:]]
    return [
        f"json_array({','.join(packed[start : start + MAX_ARGUMENTS])})"
        for start in range(0, len(packed), MAX_ARGUMENTS)
    ]


def pack_returning(statement: Statement, schema: Schema | None) -> PackedReturning:
    """Return how to pack the RETURNING of a write whose syntax is known.

    Raises a DatabaseError for a `*` whose columns are not known.
    """
    view = view_returned(statement, schema) if schema else None
    table = schema.described.get(view) if schema and view else written_table(statement, schema)
    write = statement.tree
    assert isinstance(write, tree.Write)
    assert write.returning is not None
    outputs = [*_output_columns(statement, write.returning, table)]
    values = [output.sql for output in outputs]
    if table and table.kind == "table" and table.rowid_name and makes_rowid(statement, schema):
        values.append(_qualify(table, table.rowid_name))
    return PackedReturning(
        head=statement.text[: write.returning.start],
        tail=statement.text[write.returning.stop :],
        values=tuple(values),
        columns=tuple((output.name, output.declared_type) for output in outputs),
        with_rowid=len(values) > len(outputs),
    )


def returns_only_key(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the RETURNING of an INSERT shows nothing but the INTEGER PRIMARY KEY of its table."""
    insert, table = statement.tree, written_table(statement, schema)
    if not isinstance(insert, tree.Insert) or insert.returning is None:
        return False
    if table is None or table.kind != "table" or table.rowid_column is None:
        return False
    key = _table_output_column(table, table.rowid_column).sql
    return all(
        isinstance(entry, tree.ResultColumn) and _output_column(statement, entry, table).sql == key
        for entry in insert.returning.columns
    )


def view_returned(statement: Statement, schema: Schema) -> View | Table | None:
    """Return the view or virtual table that a RETURNING shows. The schema lacks their columns."""
    write = statement.tree
    if not isinstance(write, tree.Write) or write.returning is None:
        return None
    table = written_table(statement, schema)
    if table is None:
        return schema.views.get(write.target.name.folded)
    return None if table.kind == "table" else table


def makes_rowid(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the last rowid that the server reports after this statement is its own."""
    match statement.tree:
        case tree.Insert() as insert if not (insert.upserts and insert.has_update):
            name = insert.target.name.folded
        case tree.Unknown(into=str(into), keywords=words) if "UPDATE" not in words:
            name = into
        case _:
            return False
    table = _inserted_table(statement, schema)
    if table is None:
        return statement.kind is StatementKind.WRITE and (
            schema is None or name not in schema.views
        )
    return not table.without_rowid


def makes_key(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the rowid of an inserted row is its INTEGER PRIMARY KEY. VACUUM may change other rowids."""
    table = _inserted_table(statement, schema)
    return table is not None and table.rowid_column is not None


def _inserted_table(statement: Statement, schema: Schema | None) -> Table | None:
    match statement.tree:
        case tree.Insert():
            return written_table(statement, schema)
        case tree.Unknown(into=str(name)) if schema and statement.kind is StatementKind.WRITE:
            return schema.tables.get(name)
    return None


class _OutputColumn(NamedTuple):
    """A column of a RETURNING."""

    name: str
    declared_type: str  # in lower case; empty for an expression
    sql: str  # its value, in a form that can be repeated


def _output_columns(
    statement: Statement, clause: tree.Returning, table: Table | None
) -> Iterator[_OutputColumn]:
    """Yield the columns of a RETURNING. `table` is None if its columns are not known."""
    for entry in clause.columns:
        if isinstance(entry, tree.ResultColumn):
            output = _output_column(statement, entry, table)
            yield output._replace(name=entry.alias.text) if entry.alias else output
        elif entry.table is not None:
            raise statement_error('RETURNING may not use "TABLE.*" wildcards')
        elif table is None:
            raise NotSupportedError(
                "the driver cannot read the columns of this table, and needs them for exact values: "
                "nothing was sent; name the columns after RETURNING"
            )
        else:
            yield from (
                _table_output_column(table, each) for each in table.columns if each.hidden != 1
            )


def _output_column(
    statement: Statement, entry: tree.ResultColumn, table: Table | None
) -> _OutputColumn:
    # Its packing evaluates it twice, with the same value: clocks and random numbers are frozen.
    # CASE serves as parentheses, in which a column named `with` would begin a query.
    sql = f"CASE WHEN 1 THEN {statement.numbered(entry.value.start, entry.value.stop)} END"
    value = tree.unwrap(entry.value)
    if isinstance(value, tree.Reference) and value.schema is None:
        name = value.name.text
        if table is None:
            return _OutputColumn(name, "", sql)
        if value.table is None or value.table.folded == fold(table.name):
            is_rowid = table.is_rowid(name)
            if column := table.rowid_column if is_rowid else table.column(name):
                return _table_output_column(table, column)
            if is_rowid:
                return _OutputColumn("rowid", "integer", _qualify(table, name))
    return _OutputColumn(entry.label, "", sql)


def _table_output_column(table: Table, column: Column) -> _OutputColumn:
    return _OutputColumn(column.name, column.declared_type.lower(), _qualify(table, column.name))


def _qualify(table: Table, column: str) -> str:
    # If the column is gone, this is an error; its name alone in quotes would be a text.
    return f"{quote_name(table.name)}.{quote_name(column)}"
