"""The calls in a statement that freezing replaces, and what it has to know about their places."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from pyrqlite._sql import select
from pyrqlite._sql.ddl import query_of_create
from pyrqlite._sql.dml import parse_insert
from pyrqlite._sql.functions import Source, SqlCall, find_calls, may_have_calls
from pyrqlite._sql.identifiers import ends_operand
from pyrqlite._sql.statement import Statement, StatementKind, at_depth_zero, cached, closing
from pyrqlite._sql.tokens import Token, TokenKind


@dataclass(frozen=True)
class Label:
    """An entry of a list of results without a name of its own, between two places in the text.

    SQLite names its column `text`, and would name it otherwise after a change.
    """

    start: int
    stop: int
    text: str


@dataclass(frozen=True)
class Calls:
    """The calls of functions that are not deterministic in a statement.

    `repeated` is true at the index of each token that may be evaluated for more than one row. `has_order` says
    that a bare integer could be taken for the number of a column.
    """

    all: Sequence[SqlCall] = ()
    repeated: Sequence[int] = b""
    labels: Sequence[Label] = ()
    has_order: bool = False
    uses_state: bool = False
    is_random: bool = False


_NONE = Calls()


@cached
def calls_in(statement: Statement) -> Calls:
    """Return the calls in a statement; none if it only defines what is evaluated later."""
    if not may_have_calls(statement.text):
        return _NONE
    places = Places(statement)
    numbers = {token.start: number for number, token in statement.placeholders.occurrences}
    calls = list(find_calls(statement.tokens, numbers, places.names))
    if not calls:
        return _NONE
    return Calls(
        calls,
        places.repeated,
        list(_labels(statement, places.items, calls)),
        any(token.keyword in ("ORDER", "GROUP") for token in statement.tokens),
        any(call.source is Source.STATE for call in calls),
        any(call.source is Source.RANDOM for call in calls),
    )


class Places:
    """Walks over the clauses of a statement and notes at what kind of place each token is.

    `repeated` is true for a token that may be evaluated for more than one row or more than once, `names` if only
    a name can be there. `items` are the ranges of all entries of SELECT and RETURNING lists.
    """

    def __init__(self, statement: Statement) -> None:
        self.tokens = statement.tokens
        self._keyword = partial(select.keyword_at, self.tokens)
        self.repeated = bytearray(len(self.tokens))
        self.names = bytearray(len(self.tokens))
        self.items: list[tuple[int, int]] = []
        stop = len(self.tokens)
        if statement.kind is StatementKind.WRITE:
            self._write(statement)
        else:
            is_read = statement.kind is StatementKind.READ
            start = 0 if is_read else query_of_create(statement)
            self._mark_names(0, stop if start is None else start)
            if start is not None:
                self._query(start, stop, repeated=False)

    def _write(self, statement: Statement) -> None:
        stop = len(self.tokens)
        self._with_clause(1, statement.main)
        insert = parse_insert(statement)
        if insert is None:
            self._expressions(statement.main + 1, stop, repeated=True)
        else:
            self._mark_names(statement.main, insert.columns_end)
            self._with_clause(insert.columns_end + 1, insert.source)
            if insert.cores:
                self._query(insert.source, insert.source_end, repeated=False, named=False)
            else:
                self._expressions(insert.source, insert.source_end, repeated=False)
            self._expressions(insert.source_end, stop, repeated=not insert.at_most_one_row)
        if statement.returning is not None:
            self.items += select.split_commas(self.tokens, statement.returning + 1, stop)

    def _with_clause(self, start: int, stop: int) -> None:
        """Bodies of table expressions may be evaluated any number of times."""
        for index, token in at_depth_zero(self.tokens, start):
            if index >= stop:
                break
            self.names[index] = True
            if token.text == "(":
                end = closing(self.tokens, index)
                if self._keyword(index - 1) in ("AS", "MATERIALIZED"):
                    self._query(index + 1, end, repeated=True)
                else:
                    self._mark_names(index, end)

    def _query(self, start: int, stop: int, repeated: bool, named: bool = True) -> None:
        """A complete query, perhaps with a WITH clause. `named` says whether the names of its columns matter."""
        verb = min(select.query_verb(self.tokens, start), stop)
        self._with_clause(start + 1, verb)
        for core in select.cores(self.tokens, verb, stop):
            if core.items is not None and named:
                self.items += select.split_commas(self.tokens, *core.items)
            self._expressions(core.start, core.stop, repeated or core.source is not None)

    def _expressions(self, start: int, stop: int, repeated: bool) -> None:
        """Clauses of a query or another statement, with the subqueries inside."""
        in_source = False
        index = start
        while index < stop:
            keyword = self._keyword(index)
            if keyword == "FROM" and not select.is_distinct_from(self.tokens, index):
                in_source = True
            elif keyword in select.AFTER_LIST:
                in_source = False
            self.repeated[index] = repeated
            is_table = in_source and (
                self.tokens[index - 1].text == "," or self._keyword(index - 1) in ("FROM", "JOIN")
            )
            if self.tokens[index].text != "(":
                self.names[index] |= is_table
                index += 1
                continue
            end = min(closing(self.tokens, index), stop)
            if self._keyword(index + 1) in ("SELECT", "VALUES", "WITH"):
                self._query(index + 1, end, repeated)
            elif self._keyword(index - 1) == "USING":
                self._mark_names(index, end)
            else:
                if is_table and index + 1 < end:  # FROM (a JOIN b ON ...)
                    self.names[index + 1] = True
                self._expressions(index + 1, end, repeated)
            index = end

    def _mark_names(self, start: int, stop: int) -> None:
        for index in range(start, stop):
            self.names[index] = True


def _labels(
    statement: Statement, items: Sequence[tuple[int, int]], calls: Sequence[SqlCall]
) -> Iterator[Label]:
    tokens = statement.tokens
    for start, stop in items:
        if any(start <= call.start < stop for call in calls) and not _has_alias(tokens[start:stop]):
            # SQLite's name for an expression reaches to the next token, comments included.
            end = tokens[stop].start if stop < len(tokens) else len(statement.text)
            text = statement.text[tokens[start].start : end].rstrip(" \t\n\v\f\r")
            yield Label(tokens[start].start, tokens[stop - 1].end, text)


def _has_alias(item: Sequence[Token]) -> bool:
    if len(item) < 2 or item[-1].kind not in (TokenKind.WORD, TokenKind.QUOTED, TokenKind.STRING):
        return False
    if item[-2].keyword == "AS":
        return True
    return item[-1].keyword not in ("END", "NULL", "ISNULL", "NOTNULL") and ends_operand(item[-2])
