"""Known differences between the embedded server and rqlited.

`REASONS` explains each difference, and known_differences.json holds the embedded server's exact
responses. The tests fail if a difference is unlisted, or if a listed difference disappears.

The servers may run different SQLite versions. A difference caused by a `SQLiteChange` is expected
only if exactly one of the two versions includes the change.
"""

from __future__ import annotations

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class SQLiteChange:
    """A change in SQLite's behaviour, and the version that introduced it."""

    since: tuple[int, int]
    reason: str

    def separates(self, one: str, other: str) -> bool:
        """Return whether exactly one of two versions, such as "3.53.3", has the change."""
        return self.is_in(one) != self.is_in(other)

    def is_in(self, version: str) -> bool:
        major, minor, *_ = map(int, version.split("."))
        return (major, minor) >= self.since


# Values affected by `STORAGE_CLASSES`. Tests omit them when comparing across SQLite versions.
STORED_ANEW = (-0.0, -(2.0**63))
STORAGE_CLASSES = SQLiteChange(
    (3, 55),
    "a column for numbers keeps -0.0 as a REAL and makes an INTEGER of -(2.0**63); before, it was the other "
    "way round",
)

NO_REWRITING = (
    "the embedded server runs, and shows, each statement as it was sent: one node needs no literals "
    "in place of clocks and random numbers, and nothing is lost on the way"
)
FRESH_SCHEMA = "a reader of the embedded server never answers with a schema that has been changed"
NO_OPEN_READERS = "the embedded server ends a transaction that a read has left open"
NO_OPEN_TRANSACTIONS = (
    "the embedded server rolls back a transaction that a request has left open, and says so: it would "
    "take in, and lose, the writes of others"
)
AUTHORIZED = (
    "a client of the embedded server cannot attach files, and has no TEMP tables, which would hide the "
    "tables of others"
)
FEWER_DETAILS = "the embedded server's status has only what clients use"
STICKING_PRAGMA = (
    "this PRAGMA would change what LIKE means for some other clients of the embedded server"
)
OTHER_SITES = (
    "the embedded server refuses pages of other sites, which could write into the database on a "
    "developer's machine"
)
OWN_SQLITE = "the embedded server's SQLite is built with other options"
OWN_STORAGE = "the embedded server writes its file in its own way, and keeps its journal mode"
EVERY_STATEMENT = (
    "of a text with RETURNING a real server runs the last statement only; the embedded one runs all"
)
URL_BYTES = (
    "a byte in a URL that is no UTF-8 becomes U+FFFD at once, not when the answer is written"
)
EXPLAINED_TO_THE_END = (
    "SQLite has counted no changes after the last row of EXPLAIN; a real server takes one"
)
GO_TEXT = "the words are those of Go's JSON decoder, or tell how far it has read"

# "case name #response number" -> reason. `*` is a wildcard.
REASONS: dict[str, str | SQLiteChange] = {
    "auth/cross-origin/* #*": OTHER_SITES,
    "http/sql in url * #1": NO_REWRITING,
    "bodies/* #3": NO_REWRITING,
    "parameters/binding * #3": NO_REWRITING,
    "rewriting/*": NO_REWRITING,
    "results/alter table/request?* #2": FRESH_SCHEMA,
    "transactions/schema change/*": FRESH_SCHEMA,
    "results/begin/query #*": NO_OPEN_READERS,
    "results/savepoint/query #*": NO_OPEN_READERS,
    "results/begin*/execute?* #*": NO_OPEN_TRANSACTIONS,
    "results/begin*/request?* #*": NO_OPEN_TRANSACTIONS,
    "results/savepoint/execute?* #*": NO_OPEN_TRANSACTIONS,
    "results/savepoint/request?* #*": NO_OPEN_TRANSACTIONS,
    "transactions/begin* #*": NO_OPEN_TRANSACTIONS,
    "transactions/savepoint/* #*": NO_OPEN_TRANSACTIONS,
    "nodes/status shows an open transaction #*": NO_OPEN_TRANSACTIONS,
    "load/sql open transaction #*": NO_OPEN_TRANSACTIONS,
    "nodes/status #*": FEWER_DETAILS,
    "nodes/status with foreign keys #*": FEWER_DETAILS,
    "results/attach* #*": AUTHORIZED,
    "results/pragma case_sensitive_like/* #*": STICKING_PRAGMA,
    "results/create temp table/* #*": AUTHORIZED,
    "results/temporary tables #*": AUTHORIZED,
    "transactions/attach/* #*": AUTHORIZED,
    "results/analyze/* #*": OWN_SQLITE,
    "results/pragma optimize/* #*": OWN_SQLITE,
    "results/pragma wal_autocheckpoint read/* #*": OWN_STORAGE,
    "results/disallowed behind another/* #*": OWN_STORAGE,
    "results/returning and select/* #*": EVERY_STATEMENT,
    "results/EXPLAIN QUERY PLAN DELETE FROM t #0": EXPLAINED_TO_THE_END,
    "http/sql in url q=SELECT%20'%ff' #0": URL_BYTES,
    "nodes/step down * #0": GO_TEXT,
    "auth/* #21": GO_TEXT,
    "parameters/literal * #*": GO_TEXT,
    "values/stored anew #*": STORAGE_CLASSES,
}


def key(case: str, number: int) -> str:
    """Return the name that identifies one response in a case."""
    return f"{case} #{number}"


def reasons_for(name: str) -> list[str]:
    """Return the patterns in `REASONS` that match a response name."""
    return [pattern for pattern in REASONS if matches(pattern, name)]


def is_expected(name: str, one: str, other: str) -> bool:
    """Return whether a known difference is expected between two SQLite versions."""
    changes = [REASONS[pattern] for pattern in reasons_for(name)]
    return all(not isinstance(it, SQLiteChange) or it.separates(one, other) for it in changes)


def matches(pattern: str, name: str) -> bool:
    regex = re.escape(pattern).replace(r"\*", ".*")
    return re.fullmatch(regex, name, re.DOTALL) is not None
