"""Bind a sequence to `:1` and `:2` as `sqlite3` does, and not by the numbers of PEP 249.

Before Python 3.14, `sqlite3` takes them for names, and fills them in their order of appearance.
Later versions reject a sequence.
"""

from __future__ import annotations

import sys
from typing import Any

from pyrqlite._sql.statement import parse


def by_appearance(sql: object, parameters: Any) -> Any:
    """Return a statement's parameters, as a mapping if `sqlite3` would give them to `:1` and so on."""
    if not may_differ(sql):
        return parameters

    names = parse(str(sql)).placeholders.names
    has_unique_names = None not in names and len(set(names)) == len(names)
    if isinstance(parameters, tuple | list) and has_unique_names and len(parameters) == len(names):
        return dict(zip(names, parameters, strict=True))
    return parameters


def may_differ(sql: object) -> bool:
    """Return whether `by_appearance` may change the parameters of a statement."""
    return isinstance(sql, str) and ":1" in sql and sys.version_info < (3, 14)
