"""Replica snapshots for reports and long queries.

Each snapshot is a read transaction on a dedicated connection.

    rule                                            without it
    rerun a slow query in a thread                  it would block the loop and ignore deadlines
    close snapshots with the shared connection      they would outlive a fork or a replaced file
    end and refuse snapshots while the WAL is too   overlapping reports would fill the disk, because
      large                                           SQLite cannot reset a WAL that has readers
    never reopen a closed snapshot                  a transaction would silently see newer data
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from pyrqlite._replica.replica_reader import (
    ReplicaQuery,
    ReplicaRead,
    ReplicaReader,
    ReplicaResult,
    errors_of_files,
    errors_of_queries,
)
from pyrqlite._transport.background import call_in_thread
from pyrqlite._transport.sans_io import Flow

if TYPE_CHECKING:
    import apsw


MAX_WAL_BYTES = 64 << 20
# Each connection takes two file descriptors, and up to 2 MB for its cache.
_MAX_OPEN = 100
_MAX_IDLE = 16
# Each cancellation check must acquire the GIL, so a background query checks infrequently.
_STEPS_IN_THREAD = 1_000_000


class ReplicaSnapshot(ReplicaReader):
    """A reader that sees one fixed state from `take` until `release`.

    Reads return None once the snapshot has ended.
    """

    def __init__(self, shared: ReplicaReader) -> None:
        """`shared` must be open, and the caller must hold its lock."""
        super().__init__(shared.path)
        self._shared = shared
        self._is_closing = False
        self._is_in_thread = False

        # Sharing the schema and generation lets the shared reader rerun this snapshot's queries.
        self._schema = shared._schema
        self.generation = shared.generation

        shared.snapshots.add(self)
        self._install_hooks(self._connect())

    @classmethod
    def take(cls, shared: ReplicaReader, database: int, time: int) -> ReplicaSnapshot | None:
        """Take a snapshot of the replica.

        Returns None if the replica is not a copy of `database`, has not reached the logical `time`,
        or is over its WAL size or connection limit.
        """
        if has_large_wal(shared.path):
            return None

        try:
            snapshot: ReplicaReader | None = shared.idle_snapshots.pop()
        except IndexError:
            with shared._lock:
                opened = sum(reader._connection is not None for reader in shared.snapshots)
                if opened >= _MAX_OPEN:
                    return None
                snapshot = shared._run(lambda _: cls(shared), opens=True)
        if not isinstance(snapshot, ReplicaSnapshot):
            return None

        snapshot._run(snapshot._begin)
        if snapshot.shows(database, time):
            return snapshot
        snapshot.release()
        return None

    def _begin(self, connection: apsw.Connection) -> None:
        self._until = inf
        connection.execute("BEGIN")
        self._check_schema(connection)
        self._reload_state(connection)

    @property
    def time(self) -> int:
        """The snapshot's logical time, from the version table."""
        return self._state.time

    def shows(self, database: int, time: int) -> bool:
        """Return whether the snapshot is open, is a copy of `database`, and has reached `time`."""
        return not self._is_closing and self._state.database == database and self.time >= time

    def _is_paused(self, query: ReplicaQuery) -> bool:
        return False  # `query_all` runs slow queries in a thread instead

    def query_all(self, reads: Sequence[ReplicaRead]) -> Flow[ReplicaResult | None]:
        """Run queries without a time limit. Return None if they must go to a node."""
        if not _are_slow(reads):
            replica_result = self._run(self._query_all, reads)
            if replica_result is not None or not _are_slow(reads):
                return replica_result

        self._is_in_thread = True
        query = partial(self._run, self._query_without_limit, reads)
        result = yield from call_in_thread("pyrqlite query", query, stop=self.close)
        self._is_in_thread = False
        return result

    def _query_all(
        self, connection: apsw.Connection, reads: Sequence[ReplicaRead]
    ) -> ReplicaResult | None:
        if not connection.in_transaction:  # SQLite rolls back after some errors
            return None

        results = [self._rows(connection, query, values) for query, values in reads]
        self._shared.hits += 1
        return ReplicaResult(self._state, results, self._steps())

    def _query_without_limit(
        self, connection: apsw.Connection, reads: Sequence[ReplicaRead]
    ) -> ReplicaResult | None:
        self._until = inf
        connection.set_progress_handler(lambda: self._is_closing, _STEPS_IN_THREAD)
        try:
            result = self._query_all(connection, reads)
        finally:
            self._limit_time(connection)

        if result is None:
            return None
        return ReplicaResult(result.state, result.results, _STEPS_IN_THREAD)

    def _run[T](
        self, work: Callable[..., T | None], *arguments: object, opens: bool = False
    ) -> T | None:
        """Run `work` as the base class does. A failed query does not end the snapshot."""
        with self._lock:
            if self._connection is None:
                return None

            self._until = 0.0
            self._ticks = 0
            try:
                return work(self._connection, *arguments)
            except errors_of_queries():
                return None
            except errors_of_files() as error:
                self._fail(error)
                if self.is_damaged:
                    self._shared.is_damaged = True
                return None
            except BaseException:
                self.close()
                raise

    def release(self) -> None:
        """End the snapshot and pool its connection. The caller must not use the snapshot again."""
        idle = self._shared.idle_snapshots
        if self._is_in_thread or len(idle) >= _MAX_IDLE or not self._run(self._become_idle):
            self.close()

    def _become_idle(self, connection: apsw.Connection) -> bool:
        self._until = inf
        connection.execute("ROLLBACK")
        self._shared.idle_snapshots.append(self)
        return True

    def close(self) -> None:
        """Stop a query that is running, and close the connection. Any thread may call this."""
        self._is_closing = True
        super().close()


def _are_slow(reads: Sequence[ReplicaRead]) -> bool:
    now = monotonic()
    return any(now < query.paused_until for query, _ in reads)


def has_large_wal(path: str) -> bool:
    """Return whether the replica's WAL is too large to allow snapshots."""
    try:
        return os.path.getsize(f"{path}-wal") > MAX_WAL_BYTES
    except OSError:
        return False
