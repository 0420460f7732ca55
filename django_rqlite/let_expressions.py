"""Values that an expression uses several times.

The SQL that replaces Django's functions gives such a value a name in a subquery. That is a *binding*. SQLite allows
no subquery in a schema, so the compiler *inlines* bindings: it writes the value in place of each name.

    (WITH _bound(a,b) AS (SELECT "x",%s) SELECT (a|b)-(a&b) FROM _bound)
    (("x"|(%s))-("x"&(%s)))
"""

from __future__ import annotations

import enum
import itertools
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any

from django.db.utils import NotSupportedError

_HEAD, _TAIL = "(WITH _bound(", " FROM _bound"
_MAX_GROWTH = 1000  # characters; a query with a subquery is parsed faster than a long one
_MAX_SQL_LENGTH = 500_000  # characters; every client parses the schema, and every write compiles it

# A text, a quoted name or a comment; else a word, or one character.
TOKEN = re.compile(
    r"""(?:'[^']*')+|(?:"[^"]*")+|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/|\w+|.""", re.DOTALL
)
_HEAD_OR_TOKEN = re.compile(rf"{re.escape(_HEAD)}[a-z,]+\) AS \(SELECT |{TOKEN.pattern}", re.DOTALL)
_COLUMN = re.compile(r'"[^"]*"(\."[^"]*")?')
_RANDOM = re.compile(r"random(blob)?|gen_random_uuid|uuid[47]?", re.IGNORECASE)


class Place(enum.Enum):
    """Where an expression is. That decides which bindings are inlined."""

    QUERY = enum.auto()  # those that stay short, so that an index on the same expression is used
    WINDOW = enum.auto()  # all that can be: a window or count(*) in a subquery would see one row
    SCHEMA = enum.auto()  # all


def bind(names: str, values: str, body: str) -> str:
    """Return the SQL for `body`, in which `names`, for example `a,b`, stand for the list `values`."""
    return f"{_HEAD}{names}) AS (SELECT {values}) SELECT {body}{_TAIL})"


def has_let_expressions(sql: str) -> bool:
    """Return whether there may be something to inline."""
    return _HEAD in sql


def has_subquery(sql: str) -> bool:
    """Return whether there may be a binding, or another subquery of a template."""
    return "(WITH " in sql


def inline(sql: str, params: Sequence[Any], place: Place) -> tuple[str, Sequence[Any]]:
    """Return the SQL without the bindings that this place does not take, and its parameters.

    In a schema, raises NotSupportedError if a random value would be repeated, or if the SQL gets too long.
    """
    rewrite = next((cache for length, cache in _CACHES if len(sql) <= length), _inline_text)
    text, numbers = rewrite(sql, place)
    found = [params[number] for number in numbers]
    return text, found if isinstance(params, list) else tuple(found)


def _inline_text(sql: str, place: Place) -> tuple[str, tuple[int, ...]]:
    """Return the new SQL, and for each of its placeholders the number of the old one."""
    counter = itertools.count()
    numbered = re.sub("%[%s]", lambda m: f"\0{next(counter)}\0" if m[0] == "%s" else "%%", sql)
    tokens = iter(_HEAD_OR_TOKEN.findall(numbered))
    text = "".join(_let_expression(t, tokens, place) if t.startswith(_HEAD) else t for t in tokens)
    parts = text.split("\0")
    return "%s".join(parts[::2]), tuple(map(int, parts[1::2]))


# The maximum length of the SQL in each cache. Long expressions get fewer entries, to bound the memory.
_CACHES = ((2000, lru_cache(256)(_inline_text)), (30_000, lru_cache(16)(_inline_text)))


def _items(tokens: Iterator[str], place: Place) -> list[str]:
    """Read up to the closing parenthesis, and return the parts between commas."""
    items = [""]
    for token in tokens:
        if token == ")":
            break
        if token == ",":
            items.append("")
        elif token == "(":
            items[-1] += f"({','.join(_items(tokens, place))})"
        else:
            items[-1] += _let_expression(token, tokens, place) if token.startswith(_HEAD) else token
    return items


def _let_expression(head: str, tokens: Iterator[str], place: Place) -> str:
    """Read the rest of a binding. Return it inlined, or else as it is."""
    names = head.removeprefix(_HEAD).partition(")")[0]
    given = [value.strip() for value in _items(tokens, place)]
    body = ",".join(_items(tokens, place)).removeprefix(" SELECT ").removesuffix(_TAIL)
    kept = bind(names, ",".join(given), body)
    if len(given) != len(names.split(",")):
        return kept  # SQLite says what is wrong
    values = {
        name: value if _COLUMN.fullmatch(value) else f"({value})"
        for name, value in zip(names.split(","), given, strict=True)
    }
    words = TOKEN.findall(body)
    parts = [values.get(word, word) for word in words]
    repeated = {
        word
        for name, value in values.items()
        if words.count(name) > 1
        for word in TOKEN.findall(value)
    }
    length = sum(map(len, parts))
    if any(map(_RANDOM.fullmatch, repeated)):
        problem = "it would draw a random value several times: use a default in Python"
    elif length > _MAX_SQL_LENGTH:
        problem = "it would be too long: compute its inner parts in generated fields of their own"
    elif place is Place.QUERY and (length > len(kept) + _MAX_GROWTH or "SELECT" in repeated):
        return kept
    else:
        return f"({''.join(parts)})"
    if place is Place.SCHEMA:
        raise NotSupportedError(
            f"In a schema, plain SQL replaces Django's functions. For this expression {problem}"
        )
    return kept
