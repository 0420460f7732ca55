"""Make the sandbox's statements, views and triggers read the connection's counters.

The sandbox's own counters miss the writes to the cluster, and include the rows that it has loaded.
"""

import weakref
from collections.abc import Callable
from functools import partial

import apsw

from pyrqlite._database.state.connection_state import ConnectionState
from pyrqlite._plan.determinism.freezing.freeze import unknown_state
from pyrqlite._plan.effects.change_counters import NO_ROWID
from pyrqlite._sql.schema import INTERNAL_PREFIX

# Stands for an unknown count. A trigger's write of exactly this many rows then raises an error too.
_UNKNOWN_CHANGES = 211
# SQLite cannot set changes(), so overwrite one row that many times.
_SET_CHANGES = f"""
CREATE TABLE main.{INTERNAL_PREFIX}changes (id INTEGER PRIMARY KEY);
WITH RECURSIVE counter(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM counter LIMIT ?)
    REPLACE INTO main.{INTERNAL_PREFIX}changes SELECT 1 FROM counter;
DROP TABLE main.{INTERNAL_PREFIX}changes"""


class SandboxCounters:
    """Defines the three counter functions in a sandbox."""

    def __init__(self, sqlite: apsw.Connection) -> None:
        self._sqlite = sqlite
        # The connection's values before the statement. None means unknown.
        self._rowid: int | None = None
        self._changes: int | None = None
        self._total: int | None = None
        self._own_total = 0

        functions: dict[str, Callable[[SandboxCounters], int]] = {
            "last_insert_rowid": SandboxCounters._last_insert_rowid,
            "changes": SandboxCounters._last_changes,
            "total_changes": SandboxCounters._total_changes,
        }
        for name, function in functions.items():
            read = partial(function, weakref.proxy(self))  # a cycle would keep the files open
            sqlite.create_scalar_function(name, read, 0, flags=apsw.SQLITE_INNOCUOUS)

    def follow(self, state: ConnectionState, *, may_read_changes: bool) -> None:
        """Take the connection's values before a statement.

        The sandbox's own rowid becomes NO_ROWID, so that any insert can be detected.
        """
        self._rowid = state.last_insert_rowid
        self._changes = state.changes
        self._total = state.counter("total_changes")

        changes = _UNKNOWN_CHANGES if state.changes is None else state.changes
        if may_read_changes and changes != self._sqlite.changes():
            self._sqlite.execute(_SET_CHANGES, [changes])
        self._own_total = self._sqlite.total_changes()
        self._sqlite.set_last_insert_rowid(NO_ROWID)

    def _last_insert_rowid(self) -> int:
        rowid = self._sqlite.last_insert_rowid()
        if rowid != NO_ROWID:
            return rowid
        if self._rowid is None:
            raise unknown_state("last_insert_rowid")
        return self._rowid

    def _last_changes(self) -> int:
        changes = self._sqlite.changes()
        if self._changes is None and changes == _UNKNOWN_CHANGES:
            raise unknown_state("changes")
        return changes

    def _total_changes(self) -> int:
        if self._total is None:
            raise unknown_state("total_changes")
        return self._total + self._sqlite.total_changes() - self._own_total
