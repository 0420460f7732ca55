"""The names that a locking query locks, and the two queries of a *claim*: one with SKIP LOCKED or NOWAIT.

A row is locked by its exact key. Rows share regions, so with those a claim would skip job 1025 for job 1.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from itertools import filterfalse, product
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import operand_of
from pyrqlite._plan.binding.where_terms import ScopeEntry, operands_of, own_entries
from pyrqlite._plan.conflicts.regions import (
    Region,
    is_of_table,
    is_unspecified_rows,
    key_partition,
    row_name,
)
from pyrqlite._plan.determinism.functional_dependencies import is_aggregate, own_calls
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.errors import ProgrammingError
from pyrqlite.types import Value


class CannotClaimError(Exception):
    """The driver cannot tell the rows of a query by their keys. The text says why."""


class LockNames(NamedTuple):
    """What a plain FOR UPDATE locks."""

    regions: frozenset[str]
    rows: frozenset[str]  # those that it finds by their keys
    regions_of_rows: frozenset[str]  # shared with the holders of other rows


def locked_entries(statement: Statement, schema: Schema | None) -> list[ScopeEntry]:
    """Return the entries of FROM that a query locks; none if unknown. Raises ProgrammingError for a wrong OF."""
    entries = own_entries(statement.tree, schema) if schema else []
    if not (named := statement.locking.tables):
        return entries
    aliases = {each.alias for each in entries}
    # An entry without a name may be a join in parentheses.
    if aliases and all(aliases) and (missing := {*named} - aliases):
        raise ProgrammingError(f"FOR UPDATE OF {min(missing)}: FROM has no such table or alias")
    return [each for each in entries if each.alias in named]


def lock_names(
    statement: Statement,
    entries: Sequence[ScopeEntry],
    read_set: Iterable[Region],
    values: Sequence[Value],
) -> LockNames:
    """Return the names for a query with these `locked_entries`, this read set and these parameters."""
    # All readers of a table share some regions. Those of other rows need not wait.
    regions = frozenset(filterfalse(is_unspecified_rows, read_set))
    tables = [fold(each.table.name) for each in entries if each.table]
    if len(tables) == len(statement.locking.tables):
        named = (each for each in regions if any(is_of_table(each, table) for table in tables))
        regions = frozenset(named) or regions
    rows: dict[str, Region] = {}
    for entry in entries:
        if entry.table is None or (by_key := key_partition(entry.table)) is None:
            continue
        if not any(each.startswith(by_key.prefix) for each in regions):
            continue
        known = operands_of(entry.terms)
        columns = ([each.value(values) for each in known.get(name, ())] for name in by_key.names)
        for key in product(*columns):
            if (region := by_key.region_of(key)) and region in regions:
                rows[row_name(entry.table, key)] = region
    return LockNames(regions.difference(rows.values()), frozenset(rows), frozenset(rows.values()))


def every_row(table: str) -> str:
    """Return the name by which a ticket tells claims to skip all rows of a table.

    The region of the table cannot tell that: a query for a few rows locks it too, if no index serves.
    """
    return f"{Region.whole_table(fold(table))} all"


def tables_locked_in_full(statement: Statement, entries: Sequence[ScopeEntry]) -> frozenset[str]:
    """Return the name `every_row` of its table if a query has one table, no condition and no LIMIT."""
    query = statement.tree
    if not isinstance(query, tree.Query) or query.limit or not query.select or query.select.where:
        return frozenset()
    may_be_join = len(entries) != 1 or statement.locking.tables
    table = None if may_be_join else entries[0].table
    return frozenset([every_row(table.name)] if table else [])


class ClaimPlan:
    """The queries of a claim, which locks rows of the first of the `entries`. Raises CannotClaimError."""

    def __init__(self, statement: Statement, entries: Sequence[ScopeEntry]) -> None:
        query = statement.tree
        if not isinstance(query, tree.Query) or query.with_ or (select := query.select) is None:
            raise CannotClaimError("it has WITH, or is a compound query")
        calls = (call for each in (*select.columns, *query.order) for call in own_calls(each))
        if select.is_distinct or select.group or any(c.over or is_aggregate(c) for c in calls):
            raise CannotClaimError("it has DISTINCT, GROUP BY, an aggregate or a window")
        table = entries[0].table if entries else None
        if not (select.from_ and table and table.kind == "table" and table.primary_key):
            raise CannotClaimError("its rows are not those of a table with a primary key")
        self.table, self._statement = table, statement
        self._from, self._where, self._limit = select.from_, select.where, query.limit
        alias = quote_name(entries[0].alias)
        self._key = [f"{alias}.{quote_name(each.name)}" for each in table.primary_key]
        # The query for the keys of the rows, in their order. One more parameter is its LIMIT.
        self.candidates = self._candidates()

    def _candidates(self) -> Statement:
        statement, start = self._statement, self._from.start
        names = {f"_pyrqlite_key{place}": each for place, each in enumerate(self._key)}
        added = "".join(f", {column} AS {name}" for name, column in names.items())
        rest = self._part(start, self._limit.start if self._limit else len(statement.text))
        # The result columns stay, since WHERE and ORDER BY may refer to them.
        inner = f"{self._part(0, start)}{added} {rest} LIMIT ?{statement.placeholders.count + 1}"
        return statement.variant(f"SELECT {', '.join(names)} FROM ({inner})")

    def limit(self, values: Sequence[Value]) -> int:
        """Return the most rows that the query returns with these parameters. Raises CannotClaimError."""
        if self._limit is None:
            return sys.maxsize
        if (offset := self._limit.offset) is not None and _integer(offset, values) > 0:
            raise CannotClaimError("it has an OFFSET")
        count = _integer(self._limit.count, values)
        return sys.maxsize if count < 0 else count

    def by_keys(self, count: int) -> Statement:
        """Return the query, with its own condition, for so many keys. Their values follow its parameters."""
        statement, text = self._statement, self._statement.text
        if where := self._where:
            head = f"{text[: where.start]}({statement.text_of(where)}) AND"
        else:
            head = f"{text[: self._from.stop]} WHERE"
        rest = self._part((where or self._from).stop, len(text))
        return statement.variant(f"{head} {self._has_key(count)} {rest} FOR UPDATE")

    def _has_key(self, count: int) -> str:
        if not count:
            return "0"
        first, width = self._statement.placeholders.count + 1, len(self._key)
        keys = [[f"?{first + row * width + n}" for n in range(width)] for row in range(count)]
        # A term for each column lets SQLite use the index, and keeps the read set narrow.
        terms = [
            f"{column} = {marks[0]}" if count == 1 else f"{column} IN ({','.join(marks)})"
            for column, *marks in zip(self._key, *keys, strict=True)
        ]
        if count > 1 and width > 1:
            rows = ",".join(f"({','.join(key)})" for key in keys)
            terms.append(f"({','.join(self._key)}) IN (VALUES {rows})")
        return " AND ".join(terms)

    def _part(self, start: int, stop: int) -> str:
        """Return a part of the text with numbered placeholders, so that others may come before it."""
        numbers = [
            Edit(each.start - start, each.stop - start, f"?{each.number}")
            for each in self._statement.placeholders.all
            if start <= each.start < stop
        ]
        return splice(self._statement.text[start:stop], numbers)


def _integer(expression: tree.Expression, values: Sequence[Value]) -> int:
    operand = operand_of(tree.unwrap(expression))
    if operand is None or not isinstance(value := operand.value(values), int):
        raise CannotClaimError("its LIMIT or OFFSET is not a plain integer")
    return value
