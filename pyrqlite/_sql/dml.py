"""The parts of INSERT, UPDATE and DELETE."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.select import Core, cores, is_distinct_from, keyword_at, query_verb, split_commas
from pyrqlite._sql.statement import Statement, StatementKind, at_depth_zero, cached, closing
from pyrqlite._sql.tokens import Token


class Target(NamedTuple):
    """What a write names: the folded names of a schema, if any, and of a table or view.

    `resolution` is the word after OR (REPLACE for REPLACE INTO), or empty. `end` is the index after the names.
    """

    schema: str = ""
    table: str = ""
    resolution: str = ""
    end: int = 0


@cached
def target(statement: Statement) -> Target:
    """Return what an INSERT, UPDATE or DELETE writes; empty names for other statements."""
    tokens, index = statement.tokens, statement.main + 1
    resolution = "REPLACE" if statement.verb == "REPLACE" else ""
    if keyword_at(tokens, index) == "OR":
        resolution = keyword_at(tokens, index + 1)
        index += 2
    if statement.verb != "UPDATE":
        if keyword_at(tokens, index) != ("FROM" if statement.verb == "DELETE" else "INTO"):
            return Target()
        index += 1
    if statement.kind is not StatementKind.WRITE or index >= len(tokens):
        return Target()
    if index + 2 < len(tokens) and tokens[index + 1].text == ".":
        return Target(fold(tokens[index].name), fold(tokens[index + 2].name), resolution, index + 3)
    return Target("", fold(tokens[index].name), resolution, index + 1)


@dataclass(frozen=True)
class Insert:
    """An INSERT by token indexes. Names are folded.

    `resolution` is the word after OR (REPLACE for REPLACE INTO), or empty. `columns` is None without
    a list of columns, else `columns_end` is its closing parenthesis. Either `rows` or `cores` is
    filled: rows are the parentheses of a plain VALUES, cores belong to a query whose verb is at
    `source`; DEFAULT VALUES has neither. The source ends at `source_end`; `updates` says whether an
    upsert clause after it has a DO UPDATE.
    """

    resolution: str
    schema: str
    table: str
    columns: tuple[str, ...] | None
    columns_end: int
    source: int
    source_end: int
    rows: tuple[tuple[int, int], ...]
    cores: tuple[Core, ...]
    upsert: bool
    updates: bool

    @property
    def at_most_one_row(self) -> bool:
        """Whether by its form it can insert no more than one row."""
        if self.cores:
            core = self.cores[0]
            return len(self.cores) == 1 and core.source is None and len(core.rows) <= 1
        return len(self.rows) <= 1


@cached
def parse_insert(statement: Statement) -> Insert | None:
    """Return the parts of an INSERT; None for another statement, or if SQLite would not accept it."""
    tokens = statement.tokens
    schema, table, resolution, index = target(statement)
    if statement.verb not in ("INSERT", "REPLACE") or not index:
        return None
    if keyword_at(tokens, index) == "AS":
        index += 2
    columns, columns_end = None, index
    if index < len(tokens) and tokens[index].text == "(":
        columns_end = closing(tokens, index)
        columns = tuple(
            fold(token.name) for token in tokens[index + 1 : columns_end] if token.text != ","
        )
        index = columns_end + 1
    source = query_verb(tokens, index)
    verb = keyword_at(tokens, source)
    is_default = (verb, keyword_at(tokens, source + 1), columns) == ("DEFAULT", "VALUES", None)
    if verb not in ("SELECT", "VALUES") and not is_default:
        return None
    end, upsert, updates = _tail(tokens, source)
    found = () if is_default else tuple(cores(tokens, source, end))
    if found and found[-1].rows and found[-1].rows[-1][1] == len(tokens):
        return None  # the last row is not closed
    is_plain = len(found) == 1 and found[0].rows and found[0].rows[-1][1] + 1 == end
    rows, query = (found[0].rows, ()) if is_plain else ((), found)
    return Insert(
        resolution, schema, table, columns, columns_end, source, end, rows, query, upsert, updates
    )


def _tail(tokens: Sequence[Token], source: int) -> tuple[int, bool, bool]:
    """Return where the source ends, whether an upsert clause follows, and whether it has a DO UPDATE."""
    end, upsert, updates = len(tokens), False, False
    for index, token in at_depth_zero(tokens, source):
        if not upsert and token.keyword == "ON" and _is_upsert(tokens, index):
            end, upsert = index, True
        elif token.keyword == "RETURNING":
            end = min(end, index)
            break
        elif upsert and token.keyword == "UPDATE" and tokens[index - 1].keyword == "DO":
            updates = True
    return end, upsert, updates


def _is_upsert(tokens: Sequence[Token], index: int) -> bool:
    follower = tokens[index + 2] if index + 2 < len(tokens) else None
    return keyword_at(tokens, index + 1) == "CONFLICT" and (
        follower is not None and (follower.text == "(" or follower.keyword == "DO")
    )


_AFTER_SET = frozenset({"FROM", "WHERE", "ORDER", "LIMIT", "RETURNING"})


class Assignment(NamedTuple):
    """The folded columns before the `=`, and the token range of their value."""

    columns: tuple[str, ...]
    start: int
    stop: int


def assignments(statement: Statement) -> Iterator[Assignment]:
    """Yield what an UPDATE sets."""
    tokens, first = statement.tokens, statement.find("SET")
    if first is None:
        return
    stop = next(
        (
            index
            for index, token in statement.top_level(first)
            if token.keyword in _AFTER_SET and not is_distinct_from(tokens, index)
        ),
        len(tokens),
    )
    for start, end in split_commas(tokens, first + 1, stop):
        if start == end:
            return  # SQLite refuses it
        equals = (closing(tokens, start) if tokens[start].text == "(" else start) + 1
        names = (fold(token.name) for token in tokens[start:equals] if token.text not in "(,)")
        yield Assignment(tuple(names), equals + 1, end)
