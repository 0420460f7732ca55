"""What the servers of a cluster can do. No other module compares versions."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from pyrqlite._forks import with_lock
from pyrqlite._protocol.messages import Result
from pyrqlite.errors import NotSupportedError

Version = tuple[int, ...]

# The SQLite of the oldest server that is supported. A program may rely on its features with every server.
OLDEST_SQLITE = (3, 46, 1)
# It needs no request of its own: it travels with the schema, or with a read that comes before that.
# A function that an extension has replaced is listed twice. Only its effect shows a replaced collation.
CAPABILITIES_QUERY = (
    "SELECT sqlite_version(), encoding, (SELECT group_concat(name, ' ') FROM ("
    "SELECT name FROM pragma_function_list GROUP BY name HAVING min(builtin) < max(builtin)"
    " UNION ALL SELECT 'nocase' WHERE char(228) = char(196) COLLATE NOCASE)) FROM pragma_encoding"
)


@dataclass(eq=False)
class Capabilities:
    """What the answers so far have told. A version is None until one has told it.

    During an upgrade the nodes differ, so the versions are the oldest that were seen.
    """

    # Such as (10, 2, 7). A proxy may hide it, and a build from the source may not know it.
    rqlite_version: Version | None = None
    # Such as (3, 53, 0).
    sqlite_version: Version | None = None
    # Of the texts in the database: UTF-8, UTF-16le or UTF-16be. A restore may change it.
    encoding: str = "UTF-8"
    # The built-in functions and collations, folded, that an extension of some node has replaced.
    overridden: frozenset[str] = frozenset()
    # The values of the header X-Rqlite-Version that were noted.
    headers: set[str] = field(default_factory=set)

    # These follow from the versions. Every request looks at them, so they are stored.
    is_supported: bool = field(init=False)
    # Before 3.53, SQLite writes 15 digits of a REAL into JSON, and may read a number there as its neighbor.
    has_exact_json_reals: bool = field(init=False)
    # A node that does not know this level reads at the level weak.
    has_linearizable_reads: bool = field(init=False)

    _lock: Any = field(init=False, repr=False)

    def __post_init__(self) -> None:
        with_lock(self)
        self._derive()

    def read_header(self, header: str) -> None:
        """Learn from the header X-Rqlite-Version of an answer."""
        with self._lock:
            self.rqlite_version = _older(self.rqlite_version, header)
            self._derive()
            self.headers.add(header)

    def record_result(self, result: Result) -> None:
        """Learn from the result of CAPABILITIES_QUERY."""
        [[version, self.encoding, overridden]] = result.check().values
        with self._lock:
            self.overridden |= {*(overridden or "").split()}
            self.sqlite_version = _older(self.sqlite_version, version)
            self._derive()

    def too_old(self) -> NotSupportedError:
        """Return the error for a server that is not supported."""
        found = ".".join(map(str, self.rqlite_version or ()))
        return NotSupportedError(
            f"rqlite {found} would store blobs as texts: upgrade to rqlite 8.31 or later"
        )

    def _derive(self) -> None:
        self.is_supported = not self._is_before(8, 31)
        self.has_linearizable_reads = not self._is_before(8, 32)
        # Only the header shows an old follower. rqlite has SQLite 3.53 since 10.0.1.
        has_new_sqlite = (self.sqlite_version or ()) >= (3, 53)
        self.has_exact_json_reals = has_new_sqlite and not self._is_before(10, 0, 1)

    def _is_before(self, *version: int) -> bool:
        return self.rqlite_version is not None and self.rqlite_version < version


def _older(known: Version | None, text: str) -> Version | None:
    match = re.match(r"v?(\d+)\.(\d+)\.(\d+)", text)
    if match is None:
        return known
    found = tuple(map(int, match.groups()))
    return min(found, known or found)
