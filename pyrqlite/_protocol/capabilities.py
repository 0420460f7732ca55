"""Track what the servers of a cluster can do, by their versions of rqlite and SQLite.

Old servers do not refuse what they lack: they store blobs as texts, round REALs in JSON, or run a linearizable
read at the level weak. So the driver has to know the versions, to choose a form that works or to raise an error.
Every node applies each write and any may become the leader, so the oldest node counts.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from pyrqlite import _monotonic
from pyrqlite._fork_safety import with_lock
from pyrqlite._protocol.messages import WireResult
from pyrqlite.errors import NotSupportedError

Version = tuple[int, ...]

# The SQLite of the oldest server that is supported. A program may rely on its features with every server.
OLDEST_SQLITE = (3, 46, 1)
# This query needs no request of its own: it is added to the one that loads the schema, or to an earlier read.
# A function that an extension has replaced is listed twice. Only its effect shows a replaced collation.
CAPABILITIES_QUERY = (
    "SELECT sqlite_version(), encoding, (SELECT group_concat(name, ' ') FROM ("
    "SELECT name FROM pragma_function_list GROUP BY name HAVING min(builtin) < max(builtin)"
    " UNION ALL SELECT 'nocase' WHERE char(228) = char(196) COLLATE NOCASE)) FROM pragma_encoding"
)
# The first rqlite with SQLite 3.53.
_EXACT_REALS = (10, 0, 1)
# A node that is listed with this version is older than 8.36.3.
_ASSUMED_VERSIONS = {"unknown": "8.36.2"}
# How often the nodes are listed: usually, and while they differ or the version of one is missing.
_LISTING_SECONDS, _UPGRADE_SECONDS = 60.0, 5.0


@dataclass(eq=False)
class Capabilities:
    """What the responses so far have revealed about the servers. A version is None until one has reported it.

    During an upgrade the nodes differ, so the versions are the oldest. A single response can only lower them. A
    list of all nodes can also raise them.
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
    # The leaders whose SQLite version came through a forwarding node, by the header X-Rqlite-Served-By.
    leaders: set[str] = field(default_factory=set)
    # The ids of the nodes that were down at each listing. They may be old.
    unknown_nodes: frozenset[str] = frozenset()
    # When the nodes were listed, and when that is due again, by _monotonic.now().
    listed_at: float | None = None
    next_listing: float = 0.0
    _newest: Version | None = None
    _listed: Mapping[str, str | None] = field(default_factory=dict)

    # These follow from the versions. Every request looks at them, so they are stored.
    is_supported: bool = field(init=False)
    # Before 3.53, SQLite writes 15 digits of a REAL into JSON, and may read a number there as its neighbor.
    has_exact_json_reals: bool = field(init=False)
    # A node that does not know this level reads at the level weak.
    has_linearizable_reads: bool = field(init=False)
    is_mixed: bool = field(init=False)
    # Some nodes make a text of a REAL with 15 digits, and others with 17.
    has_mixed_reals: bool = field(init=False)
    # The driver uses slower forms because of a node, and a new list may end that.
    may_improve: bool = field(init=False)

    _lock: Any = field(init=False, repr=False)

    def __post_init__(self) -> None:
        with_lock(self)
        self._derive()

    def read_header(self, header: str) -> None:
        """Learn from the header X-Rqlite-Version of an answer."""
        with self._lock:
            was_mixed = self.is_mixed
            self._add(header)
            self._derive()
            self.headers.add(header)
            if self.is_mixed and not was_mixed:
                self.next_listing = 0.0

    def record_nodes(self, versions: Mapping[str, str | None]) -> None:
        """Learn from the versions of all nodes, by their ids. One that is down has None, and keeps its last."""
        with self._lock:
            self._listed = listed = {
                node: self._listed.get(node) if version is None else version
                for node, version in versions.items()
            }
            self.unknown_nodes = frozenset(node for node in listed if listed[node] is None)
            found = [
                _parse(_ASSUMED_VERSIONS.get(each, each)) for each in filter(None, listed.values())
            ]
            if len(found) == len(listed) and all(found):
                self.rqlite_version = min(filter(None, found))
                self._newest = max(filter(None, found))
                self.headers = set()
                if not self._is_before(*_EXACT_REALS) and not self._has_new_sqlite:
                    self.sqlite_version = None  # the next read asks for it
            else:  # the node that is left out may be the old one that has answered before
                for each in filter(None, found):
                    self._add(version_text(each))
            self._derive()

    def postpone_listing(self) -> None:
        """Set the time of the next listing."""
        is_soon = self.is_mixed or self.unknown_nodes
        self.next_listing = _monotonic.now() + (_UPGRADE_SECONDS if is_soon else _LISTING_SECONDS)

    def record_result(self, result: WireResult) -> None:
        """Learn from the result of CAPABILITIES_QUERY."""
        [[version, self.encoding, overridden]] = result.check().values
        with self._lock:
            self.overridden |= {*(overridden or "").split()}
            was_exact = self.has_exact_json_reals
            self.sqlite_version = _older(self.sqlite_version, version)
            self._derive()
            if was_exact and not self.has_exact_json_reals:
                self.next_listing = 0.0  # the last list lacks this node

    def too_old(self) -> NotSupportedError:
        """Return the error for a server that is not supported."""
        found = version_text(self.rqlite_version or ())
        return NotSupportedError(
            f"rqlite {found} would store blobs as texts: upgrade to rqlite 8.31 or later"
        )

    def _add(self, version: str) -> None:
        self.rqlite_version = _older(self.rqlite_version, version)
        self._newest = max(self._newest or (), _parse(version) or ()) or None

    @property
    def _has_new_sqlite(self) -> bool:
        return (self.sqlite_version or ()) >= (3, 53)

    def _derive(self) -> None:
        self.is_supported = not self._is_before(8, 31)
        self.has_linearizable_reads = not self._is_before(8, 32)
        has_old = self._is_before(*_EXACT_REALS)
        may_be_old = has_old or bool(self.unknown_nodes)
        self.has_exact_json_reals = self._has_new_sqlite and not may_be_old
        self.may_improve = may_be_old or not (self.sqlite_version is None or self._has_new_sqlite)
        self.is_mixed = self._is_before(*self._newest or ())
        self.has_mixed_reals = has_old and (self._newest or ()) >= _EXACT_REALS

    def _is_before(self, *version: int) -> bool:
        return self.rqlite_version is not None and self.rqlite_version < version


def version_text(version: Version) -> str:
    """Return a version as it is written."""
    return ".".join(map(str, version))


def _parse(text: str) -> Version | None:
    match = re.match(r"v?(\d+)\.(\d+)\.(\d+)", text)
    return None if match is None else tuple(map(int, match.groups()))


def _older(known: Version | None, text: str) -> Version | None:
    return min(filter(None, (known, _parse(text))), default=None)
