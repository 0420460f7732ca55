"""The SQL functions that the client computes if the server lacks them.

These are SQLite's math functions, sqlean's hashes, and all that Django's SQLite backend registers. A
connection gets a function only when its SQL first calls it, because the driver then searches every
statement for such calls. Reading the SQL also finds the calls in raw SQL and in custom templates.

>>> sorted(called_in('''SELECT LN(exp), 'sin(x)' FROM "log" WHERE name REGEXP %s'''))
['ln', 'regexp']
"""

import hashlib
import re
from functools import partial
from types import SimpleNamespace
from typing import Any

from django.db.backends.sqlite3._functions import register

from pyrqlite.hooks import MATH_FUNCTIONS, sized_cache

# The arguments of `provide_function`, by lowercase name.
DEFINITIONS: dict[str, dict[str, Any]] = {name: {} for name in MATH_FUNCTIONS}
# Skips punctuation, digits, quoted text and comments. Captures a word and a parenthesis after it.
_WORD = re.compile(
    r"""(?:[ ,.?()0-9]++|"[^"]*+"|'[^']*+'|--[^\n]*+|/\*.*?(?:\*/|\Z)|\W)*+(\w*+)\s*+(\(?)""",
    re.DOTALL,
)


def _digest(algorithm: str, value: object) -> bytes | None:
    if value is None:
        return None
    data = value if isinstance(value, bytes) else str(value).encode()
    return hashlib.new(algorithm, data, usedforsecurity=False).digest()


def _add(name: str, count: int, function: Any, **options: Any) -> None:
    DEFINITIONS[name.lower()] = {"count": count, "function": function, **options}


# Record what Django would define on a connection to a SQLite that has math functions.
register(
    SimpleNamespace(
        create_function=_add,
        create_aggregate=partial(_add, kind="aggregate"),
        execute=lambda _: SimpleNamespace(fetchone=lambda: [True]),
    )
)
for _algorithm in ("md5", "sha1", "sha224", "sha256", "sha384", "sha512"):
    _add(f"crypto_{_algorithm}", 1, partial(_digest, _algorithm), deterministic=True)


@sized_cache  # the search would take a quarter as long as a read from a replica
def called_in(sql: str) -> frozenset[str]:
    """Return the lowercase names of the functions that `sql` calls and the client can compute."""
    return frozenset(
        word
        for word, parenthesis in _WORD.findall(sql.replace("%s", "?").lower())
        if word in DEFINITIONS and (parenthesis or word == "regexp")
    )
