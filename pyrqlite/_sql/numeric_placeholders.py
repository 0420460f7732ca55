"""Bind a sequence to `:1` and `:2` as `sqlite3` does, and not by the numbers of PEP 249.

Before Python 3.14, `sqlite3` takes them for names, and fills them in their order of appearance.
Later versions reject a sequence.
"""

import re
import sys
from collections.abc import Mapping
from typing import Any

from pyrqlite._sql.statement import parse

_NUMBERED = re.compile(r"[:@$]\d")


def by_appearance(sql: object, parameters: Any) -> Any:
    """Return a statement's parameters, as a mapping if `sqlite3` would give them to `:1` and so on."""
    if parameters is None or isinstance(parameters, Mapping) or not may_differ(sql):
        return parameters

    placeholders = parse(str(sql)).placeholders
    names = placeholders.names
    if names and None not in names and len(set(names)) == len(names):
        return dict(zip(names, placeholders.in_order(parameters), strict=True))
    return parameters


def may_differ(sql: object) -> bool:
    """Return whether `by_appearance` may change the parameters of a statement."""
    return sys.version_info < (3, 14) and isinstance(sql, str) and bool(_NUMBERED.search(sql))
