"""Compare the driver's result for a statement with SQLite's, and the differences with known.toml."""

import base64
import re
import sqlite3
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

DML = {"INSERT", "UPDATE", "DELETE", "REPLACE"}
# These kinds need no entry in the list, since each run establishes their reason.
_ONLY_COUNTED = {
    "not comparable",  # the result depends on the clock, on chance, or on an unspecified row order
    "server",  # rqlite gives the same result without the driver
    "other error",  # SQLite also rejects the statement, with another message
}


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


def check(
    mode: str, results: Mapping[str, Any], known: Sequence[Mapping[str, Any]]
) -> tuple[Counter[str], list[str]]:
    """Return totals by kind, and a message for each difference that is unlisted or has gone.

    `results` maps each replayed file to its number of statements and its differences.
    """
    listed = {
        (name, group["kind"]): group
        for group in known
        for name in (*group.get("all", ()), *group.get(mode, ()))
        if name.partition("/")[0] in results
    }
    totals, problems, found = Counter(files=len(results)), [], set()
    for file, (statements, differences) in results.items():
        totals["statements"] += statements
        for kind, test, detail in differences:
            found.add(key := (f"{file}/{test}", kind))
            totals[listed.get(key, {}).get("counts_as", kind)] += 1
            if key not in listed and kind not in _ONLY_COUNTED:
                problems.append(f"Not listed: {key[0]} ({mode}, {kind})\n{detail}")
    gone = sorted(key for key in listed.keys() - found if not listed[key].get("intermittent"))
    problems += [f"Gone: {name} ({mode}, {kind})" for name, kind in gone]
    return totals, problems
