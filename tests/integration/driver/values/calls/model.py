"""Helpers for registering comparison scripts and their expected differences from `sqlite3`."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

Observed = Iterable[Any]
# Takes a DB-API module and a connection to an empty database, and yields values to compare.
Script = Callable[[Any, Any], Observed]


class Call(NamedTuple):
    """A comparison script, and the driver's values that are meant to differ, by index."""

    script: Script
    ours: dict[int, Any]


CALLS: list[Call] = []


def same(script: Script) -> Script:
    """Register a script that returns the same values with `sqlite3` and with the driver."""
    CALLS.append(Call(script, {}))
    return script


def differs(reason: str, ours: dict[int, Any]) -> Callable[[Script], Script]:
    """Return a decorator that registers a script with an intended difference."""

    def register(script: Script) -> Script:
        CALLS.append(Call(script, ours))
        return script

    return register


def error_of(function: Callable[..., object], *arguments: object) -> str:
    """Call `function`, and name its error's nearest `sqlite3` or built-in class, or "no error"."""
    try:
        function(*arguments)
    except Exception as error:
        bases = type(error).__mro__
        return next(base.__name__ for base in bases if base.__module__ in ("builtins", "sqlite3"))
    return "no error"


def errors_of(connection: Any, statements: Sequence[str]) -> list[str]:
    """Run each statement and return its `error_of` result."""
    return [error_of(lambda sql: connection.execute(sql).fetchall(), sql) for sql in statements]


def names(cursor: Any) -> list[str] | None:
    return None if cursor.description is None else [column[0] for column in cursor.description]


TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, n INTEGER)"
ROWS = [(1, "one", 10), (2, "two", 20), (3, "three", None)]


def filled_cursor(connection: Any) -> Any:
    cursor = connection.cursor()
    cursor.execute(TABLE)
    cursor.executemany("INSERT INTO t VALUES (?, ?, ?)", ROWS)
    return cursor
