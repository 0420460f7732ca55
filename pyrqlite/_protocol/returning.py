"""Packed RETURNING: each row is one JSON text, exact, which also holds the rowid of an inserted row."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyrqlite._protocol.columns import EXACT, split_alias
from pyrqlite._protocol.messages import Rows
from pyrqlite._protocol.packed_read import unpack_rows
from pyrqlite._sql.dml import parse_insert, target
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Column, Schema, Table, View, cached_by_schema, written_table
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.tokens import quote_name

_MOST_COLUMNS = 99  # SQLite's functions take 100 arguments, and the rowid is one of them


@dataclass(frozen=True)
class PackedReturning:
    """A statement whose RETURNING shows one packed text for each row.

    `text` is what to send, `columns` are names and declared types. If `with_rowid`, each row ends with its rowid.
    """

    text: str
    columns: tuple[tuple[str, str], ...]
    with_rowid: bool

    def rows(self, texts: Sequence[str]) -> tuple[Rows, int | None]:
        """Return the rows in these texts, and the rowid of the last one."""
        rows = unpack_rows(texts)
        if not self.with_rowid:
            return rows, None
        return [row[:-1] for row in rows], rows[-1][-1] if rows else None


def pack_returning(statement: Statement, schema: Schema) -> PackedReturning | None:
    """Return how to pack a RETURNING; None if its table is virtual or unknown, or if it has too many columns."""
    view = view_returned(statement, schema)
    if view is not None and view not in schema.derived:
        return None  # its columns may be known the next time
    return _pack_returning(statement, schema)


@cached_by_schema
def _pack_returning(statement: Statement, schema: Schema) -> PackedReturning | None:
    assert statement.returning is not None
    view = view_returned(statement, schema)
    table = written_table(statement, schema) if view is None else schema.derived.get(view)
    if table is None or table.kind not in ("table", "view"):
        return None
    cells = _cells(statement, statement.returning + 1, table)
    if cells is None or len(cells) > _MOST_COLUMNS:
        return None
    values = [EXACT.format(cell.sql) for cell in cells]
    rowid = table.rowid_name if makes_rowid(statement, schema) else None
    if rowid is not None:
        values.append(_qualify(table, rowid))
    head = statement.without_returning
    columns = tuple((cell.name, cell.declared) for cell in cells)
    text = f"{head}RETURNING json_array({','.join(values)})"
    return PackedReturning(text, columns, rowid is not None)


def view_returned(statement: Statement, schema: Schema) -> View | None:
    """Return the view that a statement with RETURNING writes to, by its triggers."""
    return schema.view(target(statement).table) if statement.returning is not None else None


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
            found.append(_Cell(name or statement.text[first:last], "", sql))
        else:
            return None
    return found


def _column_cell(table: Table, column: Column) -> _Cell:
    return _Cell(column.name, column.declared_type.lower(), _qualify(table, column.name))
