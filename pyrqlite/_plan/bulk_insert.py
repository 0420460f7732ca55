"""Bulk inserts: `executemany` of an INSERT is sent as one statement with one parameter, the rows as JSON.

    INSERT INTO t(a,b) VALUES (?,?)     becomes
    INSERT INTO t(a,b) SELECT (value->>0), (value->>1) FROM temp.json_each(?)

With `temp.`, it is SQLite's json_each even if the database has a table of this name.
Only statements that mean the same in this form are packed. For all others, one statement is sent for each row.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any

from pyrqlite._protocol.messages import dumps
from pyrqlite._sql.dml import parse_insert
from pyrqlite._sql.parameters import Adapt, Parameters, checked, int_too_large
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, cached
from pyrqlite._sql.tokens import Token, TokenKind
from pyrqlite.errors import DataError
from pyrqlite.types import AS_THEY_ARE

# For wider rows one statement for each row is faster: ->> searches the row from its start for each column.
_MOST_COLUMNS = 40
_CHUNK_ROWS = 1000  # measured: the server takes a tenth less time than for 4000 and more
_FUNCTIONS = frozenset(
    {"ABS", "CHAR", "COALESCE", "HEX", "IFNULL", "IIF", "INSTR", "JSON", "LENGTH", "LOWER", "LTRIM",
     "NULLIF", "REPLACE", "ROUND", "RTRIM", "SIGN", "SUBSTR", "TRIM", "TYPEOF", "UNHEX", "UPPER"}
)  # fmt: skip
_OPERATORS = frozenset({",", "(", ")", "+", "-", "*", "/", "%", "||"})


@dataclass(frozen=True)
class Packable:
    """An INSERT that may be packed: its text before VALUES, in the row, and after the row.

    `cells` are the pieces of text of the row around its placeholders, `numbers` the placeholders' numbers.
    """

    head: str
    cells: tuple[str, ...]
    numbers: tuple[int, ...]
    tail: str


@cached
def packable(statement: Statement) -> Packable | None:
    """Return how to pack this statement, or None if it would not mean the same."""
    insert = parse_insert(statement)
    if (
        insert is None
        or len(insert.rows) != 1
        or statement.main  # a WITH clause
        or statement.returning is not None
        or not 0 < statement.placeholders.count <= _MOST_COLUMNS
    ):
        return None
    tokens, text = statement.tokens, statement.text
    [(opening, end)] = insert.rows
    start, stop = tokens[opening].end, tokens[end].start
    occurrences = statement.placeholders.occurrences
    if not all(start <= token.start < stop for _, token in occurrences):
        return None
    if not all(_is_deterministic(tokens, index) for index in range(opening + 1, end)):
        return None
    cells = []
    for _, token in occurrences:
        cells.append(text[start : token.start])
        start = token.end
    cells.append(text[start:stop])
    return Packable(
        text[: tokens[insert.source].start],
        tuple(cells),
        tuple(number for number, _ in occurrences),
        text[tokens[end].end :],
    )


def _is_deterministic(tokens: Sequence[Token], index: int) -> bool:
    """Return whether a token may be part of an expression that has the same value wherever it is evaluated.

    Such are values, placeholders, operators, and functions that read nothing but their arguments.
    """
    token = tokens[index]
    if token.kind in (TokenKind.PARAMETER, TokenKind.NUMBER, TokenKind.STRING, TokenKind.BLOB):
        return True
    if token.kind is TokenKind.OPERATOR:
        return token.text in _OPERATORS
    if token.keyword == "NULL":
        return True
    calls = index + 1 < len(tokens) and tokens[index + 1].text == "("
    return token.keyword in _FUNCTIONS and calls


class NotPackable(Exception):
    """A value cannot be packed: an infinity, or a float that the server may not read exactly."""


def pack(
    insert: Packable,
    statement: Statement,
    rows: Iterable[Parameters],
    adapt: Adapt,
    *,
    limit: int,
    first_key: tuple[int, str] | None = None,
    skips_rows: bool = False,
    packs_reals: bool = True,
) -> list[list[Any]]:
    """Return the statements that insert `rows`, each with its one parameter.

    `first_key` is the place of a NULL in the row, and SQL: this column counts up from there. After the first
    statement, SQLite itself makes the keys that follow, unless the INSERT `skips_rows`, perhaps all of them.
    `packs_reals` says whether the server reads a REAL in JSON exactly.

    Raises what binding the rows one by one would raise, NotPackable, and DataError for more than `limit` bytes.
    """
    keyed = insert if first_key is None else _with_keys(insert, statement, *first_key)
    statements: list[list[Any]] = []
    size = 0
    for chunk in _chunks(rows):
        fit, contents = _fit_rows(statement, chunk, adapt)
        if not packs_reals and float in map(type, chain.from_iterable(fit)):
            raise NotPackable
        text = dumps(fit).decode()
        size += len(text)
        if size > limit:
            raise too_large(limit)
        is_keyed = skips_rows or not statements
        statements.append([_packed_text(keyed if is_keyed else insert, contents), text])
    return statements


def _with_keys(insert: Packable, statement: Statement, place: int, first: str) -> Packable:
    """Return the INSERT with keys for the NULL at this place of its row."""
    parsed, tokens = parse_insert(statement), statement.tokens
    assert parsed is not None
    [(opening, end)] = parsed.rows
    null = split_commas(tokens, opening + 1, end)[place][0]
    if tokens[null].keyword != "NULL":  # a DEFAULT was added to it
        raise NotPackable
    earlier = [token for token in tokens[:null] if token.kind is TokenKind.PARAMETER]
    start = tokens[null].start - [tokens[opening], *earlier][-1].end
    cells, edit = [*insert.cells], Edit(start, start + len("NULL"), _counting_up(first))
    cells[len(earlier)] = splice(cells[len(earlier)], [edit])
    return replace(insert, cells=tuple(cells))


def too_large(limit: int) -> DataError:
    """Return the error for an executemany that is too large for one request."""
    return DataError(
        f"these rows make a request of more than {limit} bytes, and an executemany is one request, applied "
        "whole or not at all: nothing was sent; pass the rows in smaller slices, or raise max_request_bytes"
    )


def _chunks(rows: Iterable[Parameters]) -> Iterator[list[Parameters]]:
    iterator = iter(rows)
    while chunk := list(islice(iterator, _CHUNK_ROWS)):
        yield chunk


def _fit_rows(
    statement: Statement, rows: Sequence[Parameters], adapt: Adapt
) -> tuple[Sequence[Any], list[str]]:
    """Return the rows as JSON can hold them, and what each column holds.

    That is "some" or "all" for blobs, the first number if the last column counts up as keys do, otherwise "".
    """
    rows = statement.placeholders.arrange_all(rows)
    columns = list(zip(*rows, strict=True))
    fit, blobs = zip(*[_column(column, adapt) for column in columns], strict=True)
    unchanged = all(map(operator.is_, fit, columns))
    contents = list(blobs)
    last, count = columns[-1], len(rows)
    if count > 1 and type(last[0]) is int and last == (*range(last[0], last[0] + count),):
        contents[-1] = str(last[0])
    return rows if unchanged else list(zip(*fit, strict=True)), contents


def _column(column: Sequence[object], adapt: Adapt) -> tuple[Sequence[Any], str]:
    types = set(map(type, column))
    if not types <= AS_THEY_ARE:
        column = [None if value is None else checked(value, adapt) for value in column]
        types = set(map(type, column))
    if int in types and not _ints_fit(column, types):
        raise int_too_large()
    if float in types:
        numbers = column if len(types) == 1 else [v for v in column if type(v) is float]
        # A sum is finite only if all numbers are, and it is much faster than a look at each.
        if not math.isfinite(sum(numbers)) and not all(map(math.isfinite, numbers)):  # type: ignore[arg-type]
            if any(map(math.isnan, numbers)):  # type: ignore[arg-type]
                raise DataError("SQLite cannot store NaN: bind None for NULL")
            raise NotPackable
    if bytes not in types:
        return column, ""
    if types <= {bytes, type(None)}:
        return [None if value is None else value.hex() for value in column], "all"  # type: ignore[attr-defined]
    return [[value.hex()] if type(value) is bytes else value for value in column], "some"


def _ints_fit(column: Sequence[Any], types: set[type]) -> bool:
    ints = column if types == {int} else [value for value in column if type(value) is int]
    return min(ints) >= -(2**63) and max(ints) < 2**63


def _packed_text(insert: Packable, contents: Sequence[str]) -> str:
    pieces = [insert.head, "SELECT ", insert.cells[0]]
    for number, cell in zip(insert.numbers, insert.cells[1:], strict=True):
        pieces += (_cell(number - 1, contents[number - 1]), cell)
    # WHERE keeps ON CONFLICT from being read as the ON of a join.
    pieces += (" FROM temp.json_each(?) WHERE true", insert.tail)
    return "".join(pieces)


def _cell(index: int, content: str) -> str:
    value = f"(value->>{index})"
    if content == "all":
        return f"unhex({value})"
    if content == "some":
        return (
            f"CASE json_type(value,'$[{index}]') WHEN 'array' "
            f"THEN unhex(value->{index}->>0) ELSE {value} END"
        )
    return _counting_up(content) if content else value


def _counting_up(first: str) -> str:
    return f"({first} + key)"  # the key of json_each is the row's place
