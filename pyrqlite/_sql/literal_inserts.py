"""Bind the literals of `INSERT ... VALUES`, so that INSERTs with different values share one plan.

A file of INSERTs, or a program that formats values into its SQL, has a new text for each row.
Parsing and planning a text takes about eight times as long as running it. A script also shares the
plans of UPDATE and DELETE, with `bind_repeated`.

    rule                                            without it
    bind only whole values of a VALUES row, and     a string, a comment or a result column's name
      verify that in the syntax tree                  could change
    keep an integer of 19 or more digits            SQLite may read it as a REAL
    keep a REAL that SQLite may round differently   its last digit could change
    keep the command of a full-text table           the planner could not tell what the command reads
    keep the values of a REPLACE of several rows    a DEFAULT for a possible NULL could be refused
"""

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._runtime.cache import sized_cache
from pyrqlite._sql import tree
from pyrqlite._sql.literals import is_read_exactly
from pyrqlite._sql.statement import Statement, check_text, parse
from pyrqlite._sql.tokenizer import unquote
from pyrqlite.errors import ProgrammingError
from pyrqlite.types import Value

# The first INSERTs of a connection run as written, which is faster if it only repeats them.
MAX_AS_WRITTEN = 32
# A longer statement could exceed SQLite's limit on placeholders, or take much memory to copy.
_MAX_LENGTH = 16_384
_HEAD = re.compile(r"\s*(?:INSERT|REPLACE)\s[^;?]*?\bVALUES\b", re.IGNORECASE | re.ASCII)
_LITERAL = r"""
    (?: (?P<string>  '[^']*+(?:''[^']*+)*+' )
      | (?P<integer> -?[0-9]{1,18} )
      | (?P<real>    -?[0-9]{1,18}\.[0-9]{1,24}(?:e[-+]?[0-9]{1,2})? )
      | x'(?P<blob>  (?:[0-9a-f]{2})*+ )'
      | NULL
    )
"""
_CALL = r"\w[ ]*+\((?:[^()']++|'[^']*+')*+\)"  # a function call, whose arguments stay
_FLAGS = re.VERBOSE | re.IGNORECASE | re.ASCII
_VALUE = re.compile(
    rf"(?P<before>[(,][ \t\r\n]*+) {_LITERAL} (?=[ \t\r\n]*+[,)]) | {_CALL}", _FLAGS
)
_OPERAND = re.compile(rf"(?P<before>[-+*|<=>][ ]*+) {_LITERAL} (?=[\s,)]|\Z) | {_CALL}", _FLAGS)


class BoundLiterals(NamedTuple):
    """A write with placeholders, and the literals that they replace."""

    statement: Statement
    values: list[Value]


def bind_literals(sql: str, as_written: set[str] | None = None) -> BoundLiterals | None:
    """Replace the literal values of an INSERT with placeholders. Return None for other SQL.

    Also return None for the INSERTs in `as_written`, to which the first different texts are added.

    >>> statement, values = bind_literals("INSERT INTO t VALUES (-1, 'it''s', 2.5, NULL, hex(7));")
    >>> statement.text, values
    ('INSERT INTO t VALUES (?, ?, ?, ?, hex(7))', [-1, "it's", 2.5, None])
    """
    if len(sql) > _MAX_LENGTH or not _HEAD.match(sql):
        return None

    if as_written is not None:
        if len(as_written) < MAX_AS_WRITTEN:
            as_written.add(sql)
        if sql in as_written:
            return None

    check_text(sql)
    return _verified(*_with_placeholders(sql))


def bind_repeated(statements: Sequence[Statement]) -> list[BoundLiterals]:
    """Bind the literals of the writes that differ only in them. Other statements get no values.

    >>> script = [parse(f"UPDATE t SET a = a || 'x' WHERE id = {key}") for key in (1, 2)]
    >>> statement, values = bind_repeated(script)[1]
    >>> statement.text, values
    ('UPDATE t SET a = a || ? WHERE id = ?', ['x', 2])
    """
    forms = [_with_placeholders(item.text if item.is_dml else "") for item in statements]
    counts = Counter(text for text, _ in forms)

    bound = []
    for statement, (text, values) in zip(statements, forms, strict=True):
        shared = _verified(text, values) if counts[text] > 1 else None
        bound.append(shared or BoundLiterals(statement, []))
    return bound


def _with_placeholders(sql: str) -> tuple[str, list[Value]]:
    """Replace an INSERT's whole values, or another write's operands. `_verified` must follow."""
    if len(sql) > _MAX_LENGTH:
        return sql, []
    values: list[Value] = []

    def replace(match: re.Match[str]) -> str:
        match match.lastgroup:
            case "string":
                values.append(unquote(match["string"]))
            case "integer":
                values.append(int(match["integer"]))
            case "real" if is_read_exactly(match["real"]):
                values.append(float(match["real"]))
            case "blob":
                values.append(bytes.fromhex(match["blob"]))
            case "before":  # NULL
                values.append(None)
            case _:
                return match[0]
        return f"{match['before']}?"

    if head := _HEAD.match(sql):
        return head[0] + _VALUE.sub(replace, sql[head.end() :]), values
    return _OPERAND.sub(replace, sql), values


def _verified(text: str, values: list[Value]) -> BoundLiterals | None:
    if not values or text.count("?") != len(values):
        return None

    statement = _with_bound_cells(text)
    return None if statement is None else BoundLiterals(statement, values)


@sized_cache
def _with_bound_cells(text: str) -> Statement | None:
    """Parse a write. Return None unless each `?` is a placeholder, and in an INSERT a whole value."""
    try:
        statement = parse(text)
    except ProgrammingError:  # the original text decides whether this is an error
        return None

    if isinstance(statement.tree, tree.Update | tree.Delete):
        return statement if statement.placeholders.count == text.count("?") else None

    insert = statement.tree
    if not isinstance(insert, tree.Insert) or statement.placeholders.has_names:
        return None
    if insert.columns and insert.target.name.folded in insert.columns.folded:
        return None
    if insert.resolution == "REPLACE" and len(insert.rows) > 1:
        return None

    cells = [cell for row in insert.rows for cell in row.items if isinstance(cell, tree.Parameter)]
    return statement if len(cells) == text.count("?") else None
