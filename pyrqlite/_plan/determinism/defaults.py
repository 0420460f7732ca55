"""Writes out the DEFAULTs that read a clock or a random source, so that they can be frozen: those of columns that
an INSERT leaves out, and those that REPLACE puts in place of a NULL."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._sql.dml import Insert, assignments, parse_insert, target
from pyrqlite._sql.functions import Source
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Column, Schema, Table, written_table
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._sql.tokens import Token, TokenKind, significant
from pyrqlite.errors import NotSupportedError


def complete(statement: Statement, schema: Schema) -> Statement:
    """Return a write with the DEFAULTs that each node would evaluate with its own clock; others as they are.

    Raises NotSupportedError if a random DEFAULT is needed for an unknown number of rows.
    """
    table = written_table(statement, schema)
    if table is None or statement.verb == "DELETE":
        return statement
    find_edits = _edits_of_update if statement.verb == "UPDATE" else _edits_of_insert
    edits = find_edits(statement, table)
    return parse(splice(statement.text, edits)) if edits else statement


def _edits_of_insert(statement: Statement, table: Table) -> list[Edit]:
    insert = parse_insert(statement)
    if insert is None or insert.schema not in ("", "main"):
        return []
    edits = _replace_nulls(statement, insert, table)
    added = omitted_defaults(insert, table)
    return edits + _add(statement, insert, added) if added else edits


def omitted_defaults(insert: Insert, table: Table) -> list[Column]:
    """Return the columns that an INSERT leaves to a DEFAULT that is not deterministic."""
    if insert.columns is None and (insert.rows or insert.cores):
        return []
    return [
        column
        for column in table.insertable
        if column.default_source and fold(column.name) not in (insert.columns or ())
    ]


def query_with_random_default(statement: Statement, schema: Schema | None) -> str | None:
    """Return the query of an INSERT that needs a random DEFAULT for each row, if it can run alone; else None."""
    insert = parse_insert(statement)
    if schema is None or insert is None or not insert.cores or insert.at_most_one_row:
        return None
    table = schema.table(insert.table)
    if table is None or statement.main or statement.placeholders.count or statement.returning:
        return None
    if not any(column.default_source & Source.RANDOM for column in omitted_defaults(insert, table)):
        return None
    tokens = statement.tokens
    return statement.text[tokens[insert.columns_end].end : tokens[insert.source_end - 1].end]


def _default(column: Column) -> str:
    """Return the column's DEFAULT as an expression without comments."""
    texts = [token.text for token in significant(column.default_sql or "NULL")]
    return texts[0] if len(texts) == 1 else f"({' '.join(texts)})"


def _add(statement: Statement, insert: Insert, added: Sequence[Column]) -> list[Edit]:
    tokens = statement.tokens
    names = ", ".join(quote_name(column.name) for column in added)
    values = ", ".join(map(_default, added))
    if not insert.rows and not insert.cores:  # DEFAULT VALUES
        first, last = tokens[insert.source], tokens[insert.source + 1]
        return [Edit(first.start, last.end, f"({names}) VALUES ({values})")]
    if insert.cores and not insert.at_most_one_row:
        _check_random(insert, added)
    rows = [*insert.rows, *(row for core in insert.cores for row in core.rows)]
    items = [core.items for core in insert.cores if core.items is not None]
    ends = [*(tokens[closing].start for _, closing in rows), *(tokens[i - 1].end for _, i in items)]
    columns_end = tokens[insert.columns_end].start
    return [
        Edit(columns_end, columns_end, f", {names}"),
        *(Edit(end, end, f", {values}") for end in ends),
    ]


def _check_random(insert: Insert, added: Sequence[Column]) -> None:
    for column in added:
        if column.default_source & Source.RANDOM:
            raise NotSupportedError(
                f"column {column.name} of {insert.table} has a random DEFAULT, which would differ on every "
                "node for rows that come from a query: list the column and give its values, or read "
                "the rows first and insert them with executemany()"
            )


# A NULL for a NOT NULL column becomes its DEFAULT under REPLACE.


def replaces_null(table: Table, column: Column, resolution: str) -> bool:
    """Return whether a NULL given for the column is replaced by a DEFAULT that is not deterministic."""
    return (
        column.not_null
        and bool(column.default_source)
        and (
            resolution == "REPLACE"
            or (not resolution and fold(column.name) in table.text.replaces_null)
        )
    )


def _replace_nulls(statement: Statement, insert: Insert, table: Table) -> list[Edit]:
    edits = []
    names = insert.columns or tuple(fold(column.name) for column in table.insertable)
    for place, name in enumerate(names):
        column = table.column(name)
        if column is None or not replaces_null(table, column, insert.resolution):
            continue
        for opening, closing in insert.rows:
            values = split_commas(statement.tokens, opening + 1, closing)
            if place < len(values):
                edits += _or_default(statement.tokens[slice(*values[place])], column)
    return edits


def _edits_of_update(statement: Statement, table: Table) -> list[Edit]:
    _, name, resolution, _ = target(statement)
    replaced = {fold(c.name): c for c in table.columns if replaces_null(table, c, resolution)}
    edits = []
    for names, start, stop in assignments(statement) if replaced else ():
        value = statement.tokens[start:stop]
        for column in (replaced[name] for name in names if name in replaced):
            added = _or_default(value, column)
            if added and (len(names) > 1 or column.default_source & ~Source.CLOCK):
                raise NotSupportedError(
                    f"a NULL for {name}.{column.name} would be replaced by its DEFAULT, which differs on every "
                    "node: write UPDATE OR ABORT"
                )
            edits += added
    return edits


def _or_default(value: Sequence[Token], column: Column) -> list[Edit]:
    """Put the column's DEFAULT in place of a value that may be NULL."""
    if not value or (
        len(value) == 1 and value[0].kind in (TokenKind.STRING, TokenKind.NUMBER, TokenKind.BLOB)
    ):
        return []
    start, stop = value[0].start, value[-1].end
    return [Edit(start, start, "coalesce("), Edit(stop, stop, f", {_default(column)})")]
