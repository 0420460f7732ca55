"""Packed RETURNING: each row is JSON, exact, which also holds the rowid of an inserted row."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from pyrqlite._plan.columns import EXACT, split_alias, with_long_reals
from pyrqlite._plan.packed_read import unpack_rows
from pyrqlite._protocol.messages import Rows
from pyrqlite._sql.dml import parse_insert, target
from pyrqlite._sql.identifiers import fold, is_name, quote_name
from pyrqlite._sql.schema import Column, Schema, Table, View, cached_by_schema, written_table
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import NotSupportedError

_MOST_ARGUMENTS = 100  # of a function in SQLite


@dataclass(frozen=True)
class PackedReturning:
    """A statement whose RETURNING shows each row as a JSON array, or as several if the row is wide."""

    # The statement before its RETURNING.
    head: str
    # The SQL of each value. If `with_rowid`, the last one is the rowid.
    values: tuple[str, ...]
    # Names and declared types.
    columns: tuple[tuple[str, str], ...]
    with_rowid: bool

    @cached_property
    def text(self) -> str:
        """The statement to send."""
        return self._text(EXACT)

    @cached_property
    def text_with_long_reals(self) -> str:
        """The same for a server whose JSON functions round a REAL."""
        return self._text(with_long_reals(EXACT))

    def _text(self, packing: str) -> str:
        values = [packing.format(value) for value in self.values[: len(self.columns)]]
        values += self.values[len(self.columns) :]
        arrays = [
            f"json_array({','.join(values[start : start + _MOST_ARGUMENTS])})"
            for start in range(0, len(values), _MOST_ARGUMENTS)
        ]
        return f"{self.head}RETURNING {','.join(arrays)}"

    def rows(self, packed: Sequence[Sequence[str]]) -> tuple[Rows, int | None]:
        """Return the rows in the server's result, and the rowid of the last one."""
        parts = map(unpack_rows, zip(*packed, strict=True))
        rows: Rows = [sum(row, ()) for row in zip(*parts, strict=True)]
        if not self.with_rowid:
            return rows, None
        return [row[:-1] for row in rows], rows[-1][-1] if rows else None


def pack_returning(statement: Statement, schema: Schema | None) -> PackedReturning | None:
    """Return how to pack a RETURNING; None if the statement will fail, for its syntax or a missing table.

    Raises NotSupportedError for a `*` whose columns are not known.
    """
    if schema is not None:
        view = view_returned(statement, schema)
        table = written_table(statement, schema) if view is None else schema.derived.get(view)
        if table is not None:
            return _pack_cached(statement, schema, table)
        if view is None:
            return None
    without_columns = Table(target(statement).table, "view", "", False, False, (), (), ())
    return _pack(statement, schema, without_columns)


def _pack(statement: Statement, schema: Schema | None, table: Table) -> PackedReturning | None:
    assert statement.returning is not None
    cells = _cells(statement, statement.returning + 1, table)
    if not cells:
        return None
    values = [cell.sql for cell in cells]
    rowid = table.rowid_name if table.kind == "table" and makes_rowid(statement, schema) else None
    if rowid is not None:
        values.append(_qualify(table, rowid))
    columns = tuple((cell.name, cell.declared) for cell in cells)
    return PackedReturning(statement.without_returning, tuple(values), columns, rowid is not None)


_pack_cached = cached_by_schema(_pack)


def view_returned(statement: Statement, schema: Schema) -> View | Table | None:
    """Return the view or virtual table that a RETURNING shows. The schema lacks their columns."""
    if statement.returning is None:
        return None
    table = written_table(statement, schema)
    if table is None:
        return schema.view(target(statement).table)
    return None if table.kind == "table" else table


def _qualify(table: Table, column: str) -> str:
    # If the column is gone, this is an error; its name alone in quotes would be a text.
    return f"{quote_name(table.name)}.{quote_name(column)}"


def makes_rowid(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the last rowid that the server reports after this statement is its own."""
    insert = parse_insert(statement)
    if insert is None or insert.updates:
        return False
    table = written_table(statement, schema)
    if table is None:
        return schema is None or schema.view(insert.table) is None
    return not table.without_rowid


def makes_key(statement: Statement, schema: Schema | None) -> bool:
    """Return whether the rowid of an inserted row is its INTEGER PRIMARY KEY. Others may change with VACUUM."""
    table = written_table(statement, schema) if parse_insert(statement) else None
    return table is not None and table.rowid_column is not None


class _Cell(NamedTuple):
    name: str
    declared: str
    sql: str


def _cells(statement: Statement, start: int, table: Table) -> list[_Cell] | None:
    """Return the items of the list at `start`, or None if one is empty."""
    found: list[_Cell] = []
    tokens = statement.tokens
    for begin, end in split_commas(tokens, start, len(tokens)):
        if end == begin + 1 and tokens[begin].text == "*":
            if not table.columns:
                raise NotSupportedError(
                    f"the driver cannot read the columns of {table.name}, and needs them for exact values: "
                    "nothing was sent; name the columns after RETURNING"
                )
            found += [_column_cell(table, column) for column in table.columns if column.hidden != 1]
            continue
        name, stop = split_alias(tokens, begin, end)
        column = table.column_in(tokens[begin:stop], [fold(table.name)])
        if stop == begin + 1 and column is None and table.is_rowid(tokens[begin].name):
            # Quoted, since the server's parser does not take the bare word.
            word = tokens[begin].name
            found.append(_Cell(name or word, "integer", _qualify(table, word)))
        elif column is not None:
            found.append(_column_cell(table, column)._replace(name=name or column.name))
        elif stop > begin:
            # It is evaluated twice, with the same value: clocks and random numbers are frozen.
            first, last = tokens[begin].start, tokens[stop - 1].end
            sql = f"({statement.numbered(first, last)})"
            is_qualified = stop == begin + 3 and tokens[begin + 1].text == "."
            if (
                not table.columns
                and (stop == begin + 1 or is_qualified)
                and is_name(tokens[stop - 1])
            ):
                name = name or tokens[stop - 1].name
            found.append(_Cell(name or statement.text[first:last], "", sql))
        else:
            return None
    return found


def _column_cell(table: Table, column: Column) -> _Cell:
    return _Cell(column.name, column.declared_type.lower(), _qualify(table, column.name))
