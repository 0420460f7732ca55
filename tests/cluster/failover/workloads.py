"""The writes and reads that clients perform during a fault."""

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from pyrqlite.connection import Connection
from tests.support.fault_clients import Operation, Perform, transact, write


@dataclass(frozen=True)
class Work:
    name: str
    perform: Perform
    autocommit: bool
    parts: int


WRITES = Work("writes", write, True, 1)
TRANSACTIONS = Work("transactions", transact, False, 2)

LEVELS = ("none", "weak", "linearizable", "strong")


@dataclass
class Watch:
    """Counts stale reads by level. A read is stale if it misses a previously acknowledged write."""

    acknowledged: int = 0
    stale: Counter[str] = field(default_factory=Counter)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def write(self, connection: Connection, operation: Operation) -> None:
        """Write, and count the write once it is acknowledged."""
        write(connection, operation)
        with self.lock:
            self.acknowledged += 1

    def read(self, level: str) -> Callable[[Connection, Operation], None]:
        def perform(connection: Connection, operation: Operation) -> None:
            before = self.acknowledged
            query = "SELECT count(*) FROM written"
            (seen,) = connection.execute(query, level=level).fetchone()
            self.stale[level] += seen < before

        return perform
