"""Python implementations of sqlean's REGEXP and hash functions.

They emulate an rqlited that has loaded those extensions with `-extensions-path`.
"""

import hashlib
import re
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import apsw
import regex

_HASHES = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
_REGEXP_TIMEOUT = 5.0  # seconds
_MAX_PATTERN_ITEMS = 50_000  # a compiled pattern uses about 250 bytes per item
_MAX_PATTERN_LENGTH = 500  # characters
_TOKEN = re.compile(
    r"\\.|\[\^?\]?(?:\\.|[^]\\])*+\]?|\{(?=[0-9,])([0-9]*+),?[0-9]*+\}|.", re.DOTALL
)
# Comments, flags and nested sets make it hard to tell what a quantifier applies to.
_OTHER_SYNTAX = re.compile(r"\(\?[\w-]*[xV#]|\(\?[\w-]*\)[{+]|\[:")


def add_functions(connection: apsw.Connection) -> None:
    """Register the functions as deterministic, so indexes and CHECK constraints can use them."""
    connection.create_scalar_function("regexp", partial(_regexp, connection), 2, deterministic=True)
    for name in _HASHES:
        connection.create_scalar_function(f"crypto_{name}", _hash(name), 1, deterministic=True)


def _regexp(connection: apsw.Connection, *arguments: Any) -> bool | None:
    """Implement the SQL operator `value REGEXP pattern`.

    This uses the `regex` package because the standard `re` module holds the GIL while it searches.
    """
    pattern, value = arguments
    if pattern is None or value is None:
        return None

    compiled = _compile(str(pattern))
    # A search cannot be interrupted, so restart it with increasing timeouts.
    for share in (64, 16, 4, 1):
        with suppress(TimeoutError):
            return compiled.search(str(value), timeout=_REGEXP_TIMEOUT / share) is not None
        if connection.is_interrupted:
            raise apsw.InterruptError("interrupted")
    raise apsw.SQLError("the regular expression timed out: simplify the pattern")


@lru_cache(maxsize=8)
def _compile(pattern: str) -> Any:
    try:
        if len(pattern) > _MAX_PATTERN_LENGTH or _size(pattern) > _MAX_PATTERN_ITEMS:
            raise ValueError("too large")
        return regex.compile(pattern, cache_pattern=False)
    except (regex.error, ValueError, RecursionError) as error:
        raise apsw.SQLError(f"invalid regular expression: {error}") from None


def _size(pattern: str) -> int:
    """Estimate the size of a regular expression after compilation.

    Compilation has no timeout, so its cost must be limited in advance.
    """
    if _OTHER_SYNTAX.search(pattern):  # assume that all repeats are nested
        after_first_brace = pattern.partition("{")[2]
        digits = sum(map(str.isdigit, after_first_brace))
        doublings = min(pattern.count("+"), pattern.count(")"))
        return int(len(pattern) * 10**digits) << doublings

    groups = [[0]]  # the sizes of the items in each open group
    for token in _TOKEN.finditer(pattern):
        text = token[0]
        minimum_repeats = token[1]
        if text == "(":
            groups.append([1])
        elif text == ")" and len(groups) > 1:
            closed = groups.pop()
            groups[-1].append(sum(closed))
        elif text == "+" or minimum_repeats:
            groups[-1][-1] *= int(minimum_repeats or 1) + 1
        else:
            groups[-1].append(len(text))
    return sum(map(sum, groups))


def _hash(name: str) -> Callable[..., bytes | None]:
    def digest(*arguments: Any) -> bytes | None:
        (value,) = arguments
        if value is None:
            return None
        data = value if isinstance(value, bytes) else str(value).encode()
        return hashlib.new(name, data, usedforsecurity=False).digest()

    return digest
