"""Parse the values of simple statements: the rows of an INSERT, the SET, FROM and WHERE clauses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from pyrqlite._sql.dml import parse_insert
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Column, Schema, Table, cached_by_schema
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import Statement, at_depth_zero, closing
from pyrqlite._sql.tokens import Token, TokenKind, significant
from pyrqlite.types import Value


class Operand(NamedTuple):
    """A literal, or the placeholder of this number."""

    number: int | None
    literal: Value = None

    def value(self, values: Sequence[Value]) -> Value:
        """Return its value, given the values of the statement."""
        return self.literal if self.number is None else values[self.number - 1]


NULL = Operand(None)
# By folded names of columns; None for any other expression.
Cells = Mapping[str, Operand | None]


class Equality(NamedTuple):
    """A condition: the column equals one of these operands."""

    column: Column
    operands: Sequence[Operand]


def has_query(tokens: Sequence[Token]) -> bool:
    """Return whether the tokens contain a query; `IN t` is one too."""
    return any(token.keyword in ("SELECT", "VALUES") for token in tokens) or any(
        token.keyword == "IN" and following.text != "(" for token, following in pairwise(tokens)
    )


def shows_rowid(statement: Statement, table: Table) -> bool:
    """Return whether RETURNING contains a rowid that is not a column: SQLite makes it at the commit."""
    return (
        statement.returning is not None
        and table.rowid_column is None
        and any(table.is_rowid(token.name) for token in statement.tokens[statement.returning :])
    )


class Clauses:
    """The clauses of a statement that reads or writes only this table."""

    def __init__(self, statement: Statement, table: Table) -> None:
        self._statement = statement
        self._tokens = statement.tokens
        self._table = table
        self._numbers = {
            token.start: number for number, token in statement.placeholders.occurrences
        }

    @cached_property
    def rows(self) -> Sequence[Cells] | None:
        """The rows of an INSERT, with the DEFAULT of each missing column.

        None if the statement does not insert all of its rows or fail.
        """
        insert = parse_insert(self._statement)
        if (
            insert is None
            or insert.resolution
            or insert.upsert
            or insert.cores
            or self._table.text.resolves_conflicts
        ):
            return None
        columns = insert.columns
        if columns is None:
            columns = tuple(fold(column.name) for column in self._table.insertable)
        # If a column is listed twice, one of the values is ignored.
        if len({*columns}) < len(columns) or any(map(self._table.is_rowid, columns)):
            return None
        defaults = {
            fold(column.name): self._operand(significant(column.default_sql or "NULL"))
            for column in self._table.insertable
        }
        if self._table.rowid_column is not None:  # SQLite ignores its DEFAULT
            defaults[fold(self._table.rowid_column.name)] = NULL
        rows: list[Cells] = []
        for opening, end in insert.rows:
            cells = split_commas(self._tokens, opening + 1, end)
            if len(cells) != len(columns) or has_query(self._tokens[opening:end]):
                return None
            operands = (self._operand(self._tokens[start:stop]) for start, stop in cells)
            rows.append(defaults | dict(zip(columns, operands, strict=True)))
        return rows or [defaults]

    @cached_property
    def changes(self) -> Cells | None:
        """The values that an UPDATE sets; None if it has anything but plain assignments."""
        start, stop = self._statement.find("SET"), self._statement.find("WHERE", "RETURNING")
        if start is None or self._tokens[1].keyword == "OR":
            return None
        changes: dict[str, Operand | None] = {}
        end = len(self._tokens) if stop is None else stop
        for begin, last in split_commas(self._tokens, start + 1, end):
            name = fold(self._tokens[begin].name)
            if (
                begin + 1 >= last
                or self._tokens[begin + 1].text != "="
                or self._table.is_rowid(name)
            ):
                return None
            changes[name] = self._operand(self._tokens[begin + 2 : last])
        return changes

    def equalities(self, start: int, stop: int | None, aliases: set[str]) -> Iterator[Equality]:
        """Yield the equalities among the conditions between two tokens that are joined by AND."""
        for begin, end in _conjuncts(
            self._tokens, start, len(self._tokens) if stop is None else stop
        ):
            found = self._compared(self._tokens[begin:end], aliases)
            if found is not None:
                yield found

    def only_equality(self, start: int, aliases: set[str]) -> Equality | None:
        """Return the condition from a token to the end if it is a single equality, else None."""
        conditions = [*_conjuncts(self._tokens, start, len(self._tokens))]
        if len(conditions) != 1:
            return None
        return self._compared(self._tokens[slice(*conditions[0])], aliases)

    def _compared(self, tokens: Sequence[Token], aliases: set[str]) -> Equality | None:
        """Parse `column = value`, `value = column` or `column IN (value, ...)`."""
        for index, token in enumerate(tokens):
            if token.text in ("=", "=="):
                left, right = tokens[:index], tokens[index + 1 :]
                return self._side(left, [right], aliases) or self._side(right, [left], aliases)
            if token.keyword == "IN" and index + 1 < len(tokens) and tokens[index + 1].text == "(":
                if closing(tokens, index + 1) != len(tokens) - 1:
                    return None
                items = split_commas(tokens, index + 2, len(tokens) - 1)
                return self._side(tokens[:index], [tokens[a:b] for a, b in items], aliases)
        return None

    def _side(
        self, column: Sequence[Token], values: Sequence[Sequence[Token]], aliases: set[str]
    ) -> Equality | None:
        found = self._table.column_in(column, aliases)
        operands = [operand for operand in map(self._operand, values) if operand is not None]
        if found is None or len(operands) != len(values):
            return None
        return Equality(found, operands)

    def _operand(self, tokens: Sequence[Token]) -> Operand | None:
        sign = 1
        if len(tokens) == 2 and tokens[0].text == "-" and tokens[1].kind is TokenKind.NUMBER:
            sign, tokens = -1, tokens[1:]
        if len(tokens) != 1:
            return None
        [token] = tokens
        if token.kind is TokenKind.PARAMETER:
            return Operand(self._numbers[token.start])
        if token.kind is TokenKind.STRING:
            return Operand(None, token.name)
        if token.kind is TokenKind.NUMBER:
            is_integer = token.text.isdigit() and int(token.text) < 1 << 63
            return Operand(None, sign * int(token.text)) if is_integer else None
        return NULL if token.keyword == "NULL" else None


@cached_by_schema
def clauses_of(statement: Statement, schema: Schema, table: Table) -> Clauses:
    """Return the clauses of a statement."""
    return Clauses(statement, table)


class JoinedTable(NamedTuple):
    """A table in a FROM clause, and the conditions `a.x = b.y` of its ON, each as folded (a, x, b, y)."""

    table: Table
    alias: str
    links: Sequence[Sequence[str]]


def sources_in(tokens: Sequence[Token], schema: Schema) -> list[JoinedTable]:
    """Parse a FROM clause. Return nothing unless it has only ordinary tables, and INNER and LEFT JOINs with ON."""
    words = {index: token.keyword or token.text for index, token in at_depth_zero(tokens, 0)}
    if not {",", "RIGHT", "FULL", "CROSS", "NATURAL"}.isdisjoint(words.values()):
        return []
    found = []
    for join, end in pairwise([-1, *(at for at in words if words[at] == "JOIN"), len(tokens)]):
        stop = end
        while words.get(stop - 1) in ("LEFT", "OUTER", "INNER"):
            stop -= 1
        on = next((at for at in range(join, stop) if words.get(at) == "ON"), stop)
        names = [fold(token.name) for token in tokens[join + 1 : on] if token.keyword != "AS"]
        table = schema.table(names[0]) if 1 <= len(names) <= 2 else None
        if table is None or table.kind != "table":
            return []
        links = [
            [fold(token.name) for token in tokens[first:last:2]]
            for first, last in _conjuncts(tokens, on + 1, stop)
            if [token.text for token in tokens[first + 1 : last : 2]] == [".", "=", "."]
        ]
        found.append(JoinedTable(table, names[-1], links))
    return found


def _conjuncts(tokens: Sequence[Token], start: int, stop: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges of conditions that are joined by AND, also in parentheses; none if there is an OR."""
    found = []
    begin, in_between = start, False
    for index, token in at_depth_zero(tokens, start):
        if index >= stop:
            break
        if token.keyword in ("OR", "CASE"):
            return
        if token.keyword == "BETWEEN":
            in_between = True
        elif token.keyword == "AND" and in_between:
            in_between = False
        elif token.keyword == "AND":
            found.append((begin, index))
            begin = index + 1
    found.append((begin, stop))
    for begin, end in found:
        if begin < end and tokens[begin].text == "(" and closing(tokens, begin) == end - 1:
            yield from _conjuncts(tokens, begin + 1, end - 1)
        else:
            yield begin, end
