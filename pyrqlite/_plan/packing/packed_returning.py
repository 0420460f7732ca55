"""Rewrite RETURNING to produce a lossless JSON array per row, including any inserted rowid.

>>> schema = make_schema("CREATE TABLE t(a, b)")
>>> packed = pack_returning(parse("UPDATE t SET a = 1 RETURNING a, b"), schema)
>>> print(packed.text("e({0})"))
DELETE FROM _pyrqlite_versions WHERE 0 RETURNING 1;UPDATE t SET a = 1
RETURNING json_array(e("t"."a"),e("t"."b"))

Here e() stands for an encoding expression from `_plan/binding/result_columns.py`.

The leading DELETE changes nothing. rqlite returns a write's rows only if its own parser finds
RETURNING, and that parser supports only part of SQLite's syntax. However, rqlite parses only the
first statement in a string and returns the last statement's rows. The DELETE therefore keeps rqlite
from itertools import batched
from misreading or rewriting the application's statement.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import NamedTuple

from pyrqlite._plan.binding.result_columns import MAX_ARGUMENTS
from pyrqlite._plan.binding.system_table_names import PREAMBLE
from pyrqlite._plan.packing.packed_query import unpack_rows
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import Rows
from pyrqlite._runtime.cache import sized_cache
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Column, Schema, Table, View, written_table
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError


@dataclass(frozen=True)
class PackedReturning:
    """A write whose RETURNING clause emits one JSON array per row, or several for wide rows."""

    # The SQL before RETURNING.
    head: str
    # The ORDER BY and LIMIT clauses after RETURNING.
    tail: str
    # Each value's SQL. Only plain columns start with the quoted table name and a dot. If
    # `with_rowid` is set, the last value is the rowid.
    values: tuple[str, ...]
    # Names and declared types.
    columns: tuple[tuple[str, str], ...]
    with_rowid: bool

    def text(self, packing: str) -> str:
        """Return the SQL to send. `packing` is a template from `result_columns`."""
        return f"{PREAMBLE}{self.head}RETURNING {','.join(self.arrays(packing))}{self.tail}"

    def arrays(self, packing: str) -> Sequence[str]:
        """Return the json_array() expressions for one row."""
        return _arrays(self.values, len(self.columns), packing)

    def rows(self, packed: Sequence[Sequence[str]]) -> tuple[Rows, int | None]:
        """Decode the server's result. Return the rows and the last row's rowid, if available."""
        parts = (unpack_rows(part, "surrogateescape") for part in zip(*packed, strict=True))
        rows: Rows = [sum(row, ()) for row in zip(*parts, strict=True)]
        if not self.with_rowid:
            return rows, None

        last_rowid = rows[-1][-1] if rows else None
        return [row[:-1] for row in rows], last_rowid


@sized_cache
def _arrays(values: tuple[str, ...], width: int, packing: str) -> Sequence[str]:
    packed = [packing.format(value) for value in values[:width]]
    packed += values[width:]  # the rowid needs no packing

    return [f"json_array({','.join(group)})" for group in batched(packed, MAX_ARGUMENTS)]


def pack_returning(statement: Statement, schema: Schema | None) -> PackedReturning:
    """Rewrite a parsed write's RETURNING clause.

    Raises DatabaseError if a `*` cannot be expanded.
    """
    view = view_returned(statement, schema) if schema else None
    if schema and view:
        table = schema.described.get(view)
    else:
        table = written_table(statement, schema)

    write = statement.tree
    assert isinstance(write, tree.Write)
    assert write.returning is not None

    outputs = list(_output_columns(statement, write.returning, table))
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
    """Return whether an INSERT returns only its table's INTEGER PRIMARY KEY."""
    insert = statement.tree
    table = written_table(statement, schema)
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
    """Return the target of a write with RETURNING, if it is a view or virtual table.

    The schema does not include the columns of these objects.
    """
    write = statement.tree
    if not isinstance(write, tree.Write) or write.returning is None:
        return None

    table = written_table(statement, schema)
    if table is None:
        return schema.views.get(write.target.name.folded)
    return None if table.kind == "table" else table


def makes_rowid(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the last rowid reported by the server belongs to this statement."""
    match statement.tree:
        case tree.Insert() as insert if not insert.has_update:
            name = insert.target.name.folded
        case tree.Unknown(into=str(into), keywords=words) if "UPDATE" not in words:
            name = into
        case _:
            return False

    table = _inserted_table(statement, schema)
    if table is not None:
        return not table.without_rowid

    is_view = schema is not None and name in schema.views
    return statement.kind is StatementKind.WRITE and not is_view


def makes_primary_key(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the inserted rowid is an INTEGER PRIMARY KEY, and so survives VACUUM."""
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
    """A column in a RETURNING clause."""

    name: str
    declared_type: str  # in lower case; empty for an expression
    sql: str  # the value's expression, which is safe to repeat


def _output_columns(
    statement: Statement, clause: tree.Returning, table: Table | None
) -> Iterator[_OutputColumn]:
    """Yield the RETURNING columns. `table` is None if the target's columns are unknown."""
    for entry in clause.columns:
        if isinstance(entry, tree.ResultColumn):
            output = _output_column(statement, entry, table)
            if entry.alias:
                output = output._replace(name=entry.alias.text)
            yield output
        elif entry.table is not None:
            raise statement_error('RETURNING may not use "TABLE.*" wildcards')
        elif table is None:
            raise NotSupportedError(
                "cannot expand RETURNING * because the table's columns are unknown, so "
                "nothing was sent: name the columns after RETURNING"
            )
        else:
            for column in table.columns:
                if column.hidden != 1:  # 1 marks a hidden column of a virtual table
                    yield _table_output_column(table, column)


def _output_column(
    statement: Statement, entry: tree.ResultColumn, table: Table | None
) -> _OutputColumn:
    # The packing evaluates the expression twice, which is safe because volatile calls are frozen.
    # Wrap the expression in CASE rather than parentheses: SQLite would parse `(with)` as the start
    # of a subquery, even if `with` is a column name.
    sql = f"CASE WHEN 1 THEN {statement.numbered(entry.value.start, entry.value.stop)} END"

    value = tree.unwrap(entry.value)
    if not isinstance(value, tree.Reference) or value.schema is not None:
        return _OutputColumn(entry.label, "", sql)

    name = value.name.text
    if table is None:
        return _OutputColumn(name, "", sql)

    if value.table is None or value.table.folded == fold(table.name):
        is_rowid = table.is_rowid(name)
        column = table.rowid_column if is_rowid else table.column(name)
        if column:
            return _table_output_column(table, column)
        if is_rowid:
            return _OutputColumn("rowid", "integer", _qualify(table, name))
    return _OutputColumn(entry.label, "", sql)


def _table_output_column(table: Table, column: Column) -> _OutputColumn:
    return _OutputColumn(column.name, column.declared_type.lower(), _qualify(table, column.name))


def _qualify(table: Table, column: str) -> str:
    # Qualify the name, so that a dropped column is an error instead of a string literal.
    return f"{quote_name(table.name)}.{quote_name(column)}"
