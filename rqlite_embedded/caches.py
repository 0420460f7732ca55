"""Cache plans and compiled statements, within about 5 MB for all databases of the process together.

A full cache is emptied. That needs no lock and no bookkeeping on a hit, and recurring statements soon return.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Hashable, Sequence

import apsw

from .plans import StatementInfo

MAX_STATEMENTS = 64  # per connection
_MAX_SQL_LENGTH = 8192  # characters; longer strings are rarely sent twice
_MAX_VALUE_LENGTH = 1024  # of all parameters together
_MAX_PLAN_BYTES = 1_500_000
_MAX_COMPILED_BYTES = 3_000_000
_MAX_CONNECTION_BYTES = 750_000
_PLAN_BYTES, _PARAMETER_BYTES = 400, 64  # estimates, without the SQL

_compiled_bytes: dict[int, int] = {}  # by the id of a StatementBudget


class PlanCache:
    """Plans by their SQL. A plan is valid for any schema, but does not prove that the SQL compiles there."""

    def __init__(self) -> None:
        self._plans: dict[Hashable, StatementInfo] = {}
        self._bytes = 0
        self.get = self._plans.get

    def put(self, key: Hashable, sql: str, plan: StatementInfo) -> None:
        """Store the plan of ``sql``, unless the string is too long."""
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

    APSW limits only their number, but views and triggers can make a short statement arbitrarily large.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._fixed_bytes = 0  # virtual tables keep their own statements, which cannot be evicted
        self._has_room = True
        self.release = weakref.finalize(self, _compiled_bytes.pop, id(self), None)

    def admits(self, sql: str, values: Sequence[object]) -> bool:
        """Whether to cache a statement. A cached statement retains its last parameters."""
        length = 0
        for value in values:
            if isinstance(value, (str, bytes, memoryview)):
                length += len(value)
        return self._has_room and length <= _MAX_VALUE_LENGTH and len(sql) <= _MAX_SQL_LENGTH

    def enforce(self) -> None:
        """Measure the connection's statements, and evict them if they exceed its share."""
        others = sum(_compiled_bytes.copy().values()) - _compiled_bytes.get(id(self), 0)
        room = max(0, min(_MAX_CONNECTION_BYTES, _MAX_COMPILED_BYTES - others))
        used = max(0, self._measure() - self._fixed_bytes)
        if used > room:
            # APSW cannot clear its cache. It is a ring, in which each execution overwrites the next entry.
            for _ in range(MAX_STATEMENTS):
                self._connection.execute("SELECT 1 WHERE 0")
            used, self._fixed_bytes = 0, self._measure()
        _compiled_bytes[id(self)] = used
        self._has_room = room > _MAX_CONNECTION_BYTES // 10  # with less, each request would evict

    def _measure(self) -> int:
        return self._connection.status(apsw.SQLITE_DBSTATUS_STMT_USED)[0]
