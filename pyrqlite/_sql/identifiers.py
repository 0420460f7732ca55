"""Compare and quote identifiers the way SQLite does.

SQLite ignores case only for ASCII letters, so `str.lower` would confuse the distinct tables "Ä" and
"ä". The driver therefore applies `fold` before comparing names or using them as dictionary keys.
"""

import re

_UPPER = re.compile("[A-Z]+")


def fold(name: str) -> str:
    """Lowercase only the ASCII letters in `name`, as SQLite does when it compares identifiers."""
    if name.isascii():
        return name.lower()
    return _UPPER.sub(lambda match: match.group().lower(), name)


def quote_name(name: str) -> str:
    """Return `name` as a quoted SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def quote_string(text: str) -> str:
    """Return `text` as an SQL string literal. A string containing NUL must be bound instead."""
    return "'" + text.replace("'", "''") + "'"


def words(text: str) -> frozenset[str]:
    """Return the words of `text` as a set."""
    return frozenset(text.split())
