"""The parts of a query: its SELECTs and VALUES, and what is between commas."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from pyrqlite._sql.statement import COMPOUND, at_depth_zero, closing
from pyrqlite._sql.tokens import Token

AFTER_LIST = frozenset({"WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "RETURNING"}) | COMPOUND


@dataclass(frozen=True)
class Core:
    """One SELECT or VALUES between UNION, EXCEPT and INTERSECT, by token indexes.

    `items` is the range of a SELECT's list, `source` the index of its FROM; `rows` are the
    parentheses (opening, closing) of a VALUES.
    """

    start: int
    stop: int
    items: tuple[int, int] | None
    source: int | None
    rows: tuple[tuple[int, int], ...]


def keyword_at(tokens: Sequence[Token], index: int) -> str:
    """Return the keyword at this index; an empty text if there is none, or no token."""
    return tokens[index].keyword if 0 <= index < len(tokens) else ""


def is_distinct_from(tokens: Sequence[Token], index: int) -> bool:
    """Return whether this FROM belongs to IS [NOT] DISTINCT FROM."""
    before = keyword_at(tokens, index - 2), keyword_at(tokens, index - 1)
    return before in (("IS", "DISTINCT"), ("NOT", "DISTINCT"))


def query_verb(tokens: Sequence[Token], start: int) -> int:
    """Return the index of a query's verb, which follows its WITH clause; len(tokens) if it is missing there."""
    if keyword_at(tokens, start) != "WITH":
        return start
    verbs = (i for i, each in at_depth_zero(tokens, start) if each.keyword in ("SELECT", "VALUES"))
    return next(verbs, len(tokens))


def split_commas(tokens: Sequence[Token], start: int, stop: int) -> list[tuple[int, int]]:
    """Return the ranges between the commas of a list."""
    ranges = []
    for index, token in at_depth_zero(tokens, start):
        if index >= stop:
            break
        if token.text == ",":
            ranges.append((start, index))
            start = index + 1
    ranges.append((start, stop))
    return ranges


def cores(tokens: Sequence[Token], start: int, stop: int) -> list[Core]:
    """Return the cores of the query between two indexes; `start` is the verb of the first."""
    found = []
    begin = start
    for index, token in at_depth_zero(tokens, start):
        if index >= stop:
            break
        if token.keyword in COMPOUND:
            found.append(_core(tokens, begin, index))
            begin = index + 1
        elif index == begin and token.keyword == "ALL":
            begin = index + 1
    found.append(_core(tokens, begin, stop))
    return found


def _core(tokens: Sequence[Token], start: int, stop: int) -> Core:
    if start < stop and tokens[start].keyword == "VALUES":
        return Core(start, stop, None, None, tuple(_rows(tokens, start + 1, stop)))
    begin = start + 1
    if begin < stop and tokens[begin].keyword in ("DISTINCT", "ALL"):
        begin += 1
    end, source = stop, None
    for index, token in at_depth_zero(tokens, begin):
        if index >= stop:
            break
        keyword = token.keyword
        if keyword == "FROM" and not is_distinct_from(tokens, index):
            source = index
        opens_window = keyword == "WINDOW" and keyword_at(tokens, index + 2) == "AS"
        if source is not None or keyword in AFTER_LIST or opens_window:
            end = index
            break
    return Core(start, stop, (begin, end), source, ())


def _rows(tokens: Sequence[Token], start: int, stop: int) -> Iterator[tuple[int, int]]:
    index = start
    while index < stop and tokens[index].text == "(":
        end = closing(tokens, index)
        yield index, end
        index = end + 1
        if index < stop and tokens[index].text == ",":
            index += 1
