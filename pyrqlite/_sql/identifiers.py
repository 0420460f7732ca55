"""Compare and quote names as SQLite does.

SQLite ignores the case of ASCII letters only. With `str.lower`, the different tables "Ä" and "ä" would be one. So
the driver compares names, and keys its dictionaries, in the form that `fold` returns.
"""

from __future__ import annotations

import re

_UPPER = re.compile("[A-Z]+")


def fold(name: str) -> str:
    """Return `name` in the form in which SQLite compares names: only ASCII letters have two cases."""
    if name.isascii():
        return name.lower()
    return _UPPER.sub(lambda match: match.group().lower(), name)


def quote_name(name: str) -> str:
    """Return `name` as a quoted SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def quote_string(text: str) -> str:
    """Return `text` as an SQL string literal. SQL text cannot contain a NUL: the caller binds such values."""
    return "'" + text.replace("'", "''") + "'"


def words(text: str) -> frozenset[str]:
    """Return the words of `text` as a set."""
    return frozenset(text.split())
