"""Compare the driver's result for a statement with SQLite's result."""

import base64
import re
import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

DML = {"INSERT", "UPDATE", "DELETE", "REPLACE"}


class Result(NamedTuple):
    error: Exception | None = None
    names: Sequence[str] = ()
    rows: Sequence[Any] = ()
    rowcount: int | None = None
    rowid: int | None = None

    @property
    def message(self) -> str:
        return re.sub(r"^\w+Error: ", "", str(self.error))


def typed_rows(rows: Iterable[Any]) -> list[str]:
    """Return rows in a form in which 1 differs from 1.0, but -0.0 equals 0.0, as documented."""
    return [repr([v + 0.0 if type(v) is float else v for v in row]) for row in rows]


def without_random_suffix(names: object) -> str:
    """Remove the random number that SQLite appends to a frequently repeated column name."""
    return re.sub(r":\d{4,}", ":", str(names))


def compare(sql: str, verb: str, expected: Result, actual: Result) -> str:
    """Return "same", or the kind of difference."""
    if actual.error:
        return _compare_errors(expected, actual)
    if expected.error:
        return "silent: no error"
    if (ours := typed_rows(actual.rows)) != (theirs := typed_rows(expected.rows)):
        if sorted(ours) == sorted(theirs) and not re.search(r"(?is)order\s+by[^)]*$", sql):
            return "not comparable"
        return "silent: rows"
    names = {without_random_suffix(result.names) for result in (actual, expected)}
    if len(names) > 1 and verb not in ("ALTER", "PRAGMA"):
        return "silent: names"
    if verb in DML and actual.rowcount != expected.rowcount:
        return "silent: number of rows"
    return "same" if actual.rowid in (None, expected.rowid) else "silent: lastrowid"


def _compare_errors(expected: Result, actual: Result) -> str:
    if not isinstance(actual.error, sqlite3.Error):
        return "crash"
    if isinstance(expected.error, UnicodeError) and "UTF-8" in actual.message:
        return "same"
    if expected.error and expected.message in actual.message:
        is_integrity = type(expected.error).__name__ in ("ConstraintError", "MismatchError")
        if is_integrity == isinstance(actual.error, sqlite3.IntegrityError):
            return "same"
    if isinstance(actual.error, sqlite3.NotSupportedError):
        return "refusal"
    return "other error" if expected.error else "wrong error"


def server_explains(response: dict[str, Any], expected: Result, actual: Result) -> bool:
    """Return whether the response to a plain HTTP request matches the driver's result, and not SQLite's."""
    if error := response.get("error"):
        return error in actual.message and error != expected.message
    if actual.error or expected.error:
        return not actual.error
    plain = response.get("columns"), response.get("values", [])
    return plain == _as_json(actual) != _as_json(expected)


def _as_json(result: Result) -> object:
    return result.names, [
        [base64.b64encode(v).decode() if type(v) is bytes else v for v in row]
        for row in result.rows
    ]
