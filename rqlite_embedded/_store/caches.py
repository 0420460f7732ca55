"""Caches for statement metadata and compiled statements, limited to about 5 MB per process.

A full cache is simply cleared. This avoids locking and bookkeeping on hits, and frequently used
statements are soon cached again.
"""

import sys
import weakref
from collections.abc import Hashable, Sequence

import apsw

from rqlite_embedded._store.plans import StatementInfo

MAX_STATEMENTS = 64  # per connection
_MAX_SQL_LENGTH = 8192  # characters; longer strings are rarely sent twice
_MAX_VALUE_LENGTH = 1024  # the combined length of all parameters
_MAX_PLAN_BYTES = 1_500_000
_MAX_COMPILED_BYTES = 3_000_000
_MAX_CONNECTION_BYTES = 750_000
# Estimates, without the SQL.
_PLAN_BYTES = 400
_PARAMETER_BYTES = 64

_compiled_bytes: dict[int, int] = {}  # keyed by id(StatementBudget)


class PlanCache:
    """Caches `StatementInfo` by SQL string.

    Entries are independent of the schema, so a hit does not prove that the SQL still compiles.
    """

    def __init__(self) -> None:
        self._plans: dict[Hashable, StatementInfo] = {}
        self._bytes = 0
        self.get = self._plans.get

    def put(self, key: Hashable, sql: str, plan: StatementInfo) -> None:
        """Cache `plan` under `key`. Do nothing if `sql` is too long to cache."""
        if len(sql) > _MAX_SQL_LENGTH or key in self._plans:
            return

        size = _PLAN_BYTES + 2 * sys.getsizeof(sql) + _PARAMETER_BYTES * plan.parameters
        self._bytes += size
        if self._bytes > _MAX_PLAN_BYTES:
            self._bytes = size
            self._plans.clear()
        self._plans[key] = plan


PLANS = PlanCache()


class StatementBudget:
    """One connection's share of the memory for compiled statements.

    APSW limits only the number of cached statements, but views and triggers can make a short
    statement compile to an arbitrarily large program.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._fixed_bytes = 0  # virtual tables keep their own statements, which cannot be evicted
        self._has_room = True
        self.release = weakref.finalize(self, _compiled_bytes.pop, id(self), None)

    def admits(self, sql: str, values: Sequence[object]) -> bool:
        """Return whether a statement is small enough to cache and the budget has room for it.

        The size of `values` is checked too, because a cached statement keeps its most recent
        parameter values in memory.
        """
        if not self._has_room or len(sql) > _MAX_SQL_LENGTH:
            return False

        length = 0
        for value in values:
            if isinstance(value, (str, bytes, memoryview)):
                length += len(value)
        return length <= _MAX_VALUE_LENGTH

    def enforce(self) -> None:
        """Evict all of the connection's compiled statements if they use too much memory."""
        others = sum(_compiled_bytes.copy().values()) - _compiled_bytes.get(id(self), 0)
        room = max(0, min(_MAX_CONNECTION_BYTES, _MAX_COMPILED_BYTES - others))
        used = max(0, self._measure() - self._fixed_bytes)

        if used > room:
            # APSW cannot clear its cache. The cache is a ring buffer, so overwrite every entry.
            for _ in range(MAX_STATEMENTS):
                self._connection.execute("SELECT 1 WHERE 0")
            used = 0
            self._fixed_bytes = self._measure()
        _compiled_bytes[id(self)] = used

        # Stop caching statements if very little of the budget is left, because every request would
        # then trigger an eviction.
        self._has_room = room > _MAX_CONNECTION_BYTES // 10

    def _measure(self) -> int:
        return self._connection.status(apsw.SQLITE_DBSTATUS_STMT_USED)[0]
