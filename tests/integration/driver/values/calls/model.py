"""Helpers for registering comparison scripts and their expected differences from `sqlite3`."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

Observed = list[Any]
# Takes a DB-API module and a connection to an empty database, and returns values to compare.
Script = Callable[[Any, Any], Observed]


@dataclass(frozen=True)
class Difference:
    """An intended difference from `sqlite3`: the reason, and the driver's values by index."""

    reason: str
    ours: dict[int, Any]


@dataclass(frozen=True)
class Call:
    """A comparison script and its expected difference, if any."""

    name: str
    script: Script
    difference: Difference | None


CALLS: list[Call] = []


def call(difference: Difference | None = None) -> Callable[[Script], Script]:
    """Return a decorator that registers a script in `CALLS`."""

    def register(script: Script) -> Script:
        CALLS.append(Call(script.__name__, script, difference))
        return script

    return register


def differs(reason: str, **ours: Any) -> Difference:
    """Build a `Difference` from keywords that name result indexes, such as `_0=...`."""
    return Difference(reason, {int(key[1:]): value for key, value in ours.items()})


def error_of(function: Callable[[], object]) -> str:
    """Call `function`, and name its error's nearest `sqlite3` or built-in class, or "no error"."""
    try:
        function()
    except Exception as error:
        classes = (
            kind for kind in type(error).__mro__ if kind.__module__ in ("builtins", "sqlite3")
        )
        return next(classes).__name__
    return "no error"


def errors_of(connection: Any, statements: Sequence[str]) -> list[str]:
    """Run each statement and return its `error_of` result."""
    return [error_of(partial(_run, connection, sql)) for sql in statements]


def _run(connection: Any, sql: str) -> Any:
    return connection.execute(sql).fetchall()


def names(cursor: Any) -> list[str] | None:
    return None if cursor.description is None else [column[0] for column in cursor.description]


TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, n INTEGER)"
ROWS = [(1, "one", 10), (2, "two", 20), (3, "three", None)]


def filled_cursor(connection: Any) -> Any:
    cursor = connection.cursor()
    cursor.execute(TABLE)
    cursor.executemany("INSERT INTO t VALUES (?, ?, ?)", ROWS)
    return cursor


NO_ROWID = (
    "PEP 249: None where a statement has made no row; sqlite3 shows what its connection remembers"
)
