"""Run queries on the replica's file, which this or another process may be updating.

rule                                           without it
the connection is read-only, but not           an immutable file is read without locks, so its rows are torn
`immutable`
the file is opened only if it has its WAL,     SQLite creates the missing files as ours, and the owner of the
and never by a user who could block its owner  replica cannot write any more
all connections of a process to a file are     SQLite keeps one index of the WAL for a process: an old
closed together                                connection spoils it for new ones
the connection is closed before a fork         the child inherits SQLite's record of locks that it lacks
a change of the schema closes the connection   a cached query reports its old columns
a read ends after 50 ms, in an event loop 5    it blocks the other threads, or the loop
calls of some functions are checked by value   versions of SQLite differ in what functions return
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from weakref import WeakSet

from pyrqlite._database.system_tables import version_table
from pyrqlite._fork_safety import before_fork, with_lock
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._plan.sandboxing.supported_sql import is_supported_call, reads_clock
from pyrqlite._protocol.messages import Rows
from pyrqlite._replica.eligibility import CHECKED_FUNCTIONS, counts_table, text_for_replica
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import ParameterizedStatement, Statement
from pyrqlite.types import Value

if TYPE_CHECKING:
    import apsw  # it is large, so it is imported when a file is read

T = TypeVar("T")
# Names and declared types.
Columns = list[tuple[str, str]]

_MAX_SECONDS, _MAX_SECONDS_IN_LOOP = 0.05, 0.005
_PAUSE_SECONDS = 0.05
# For so long the nodes answer a query that took too long, or had values that only they can compute with.
_SLOW_SECONDS = 10.0
_MAX_PLAN_BYTES = 10_000_000  # most of these statements are also in the driver's shared cache
# SQLite compiles a larger statement (about 500 tokens) for each run, since apsw's cache only counts entries.
_MAX_COMPILED_BYTES = 150_000
_MAX_COMPILED_VALUES = 250  # the same limit for the driver's own queries, which are not parsed
# apsw compiles a statement again if so many others have run since, even the same one again and again.
_KEPT_STATEMENTS = 512
# How many instructions of SQLite's virtual machine run between two checks of the deadline.
_STEPS = 2000


class ReplicaState(NamedTuple):
    """Which state of which cluster a file shows."""

    database: int  # its random number
    time: int  # by the clock of the version table
    schema_version: int  # as a node counts it


_NO_STATE = ReplicaState(0, 0, 0)
# A table with one row: the position in the change log. A replica's version table has only the clock and the
# database's number.
POSITION = f"{INTERNAL_PREFIX}position"
_STATE = (
    f"SELECT clock.*, schema_version FROM ({version_table.DATABASE_AND_CLOCK}) AS clock, {POSITION}"
)


@dataclass(slots=True)
class ReplicaQuery:
    """A query as the file runs it. It is only for the `generation` of the file that it was made in."""

    text: str
    generation: int
    columns: Columns
    plan: ReadPlan | None = None  # of the program's query, by the schema of the file
    counts_table: bool = False
    can_cache: bool = True  # whether apsw may keep the compiled statement
    paused_until: float = 0.0  # by monotonic()
    # A transaction may defer logging it, since its read set needs no keys from the same snapshot.
    may_wait: bool = False


# A query and its values.
ReplicaRead = tuple[ReplicaQuery, Sequence[Value]]


@dataclass(slots=True)
class ReplicaResult:
    """The rows of several queries, all from one snapshot."""

    state: ReplicaState
    results: list[Rows]
    vm_steps: int  # roughly how many instructions SQLite's virtual machine has run


class ReplicaReader:
    """The connection to a replica that all threads share. The tables that the file lacks are not in its schema."""

    _lock: Any

    def __init__(self, path: str) -> None:
        self.path = path
        # A read has found damage. The log applier then replaces the file.
        self.is_damaged = False
        self.users = 0
        # How often it was opened or closed, and how many reads it has answered.
        self.generation = self.hits = 0
        # By their texts; None for those that it cannot answer. It changes under the lock, and is read without it.
        self.queries: dict[str, ReplicaQuery | None] = {}
        self._plan_bytes = 0
        self._connection: apsw.Connection | None = None
        self._schema = Schema(0, False, {}, {}, {})
        self._has_compiled = False
        # The last state that was read, and SQLite's count of changes by then.
        self._state, self._data_version = _NO_STATE, -1
        self._retry_at = 0.0
        # The deadline of the running read, 0 before its first check; and the calls of the progress handler.
        self._until, self._ticks = 0.0, 0
        # The readers that `replica_snapshot` has made from this one, and those of them that nobody uses.
        self.snapshots: WeakSet[ReplicaReader] = WeakSet()
        self.idle_snapshots: list[ReplicaReader] = []
        self._inode = 0
        with_lock(self, ReplicaReader._close_in_child)

    def _close_in_child(self) -> None:
        """Close what is still open after a fork that has not run `_close_files`."""
        for snapshot in self.snapshots:
            with_lock(snapshot)  # a thread of the parent may hold the old one
        self.close()

    # Reads. Each returns None if a node has to answer.

    def query_for(self, query: ParameterizedStatement) -> ReplicaQuery | None:
        """Return the form in which the file runs a query of the program."""
        if query.statement is not query.original or query.original.locks:
            return None  # it has values or functions that only the server understands
        found = self.queries.get(query.original.text) or self._run(
            self._find_query, query.original, opens=True
        )
        if found is not None and found.paused_until and self._is_paused(found):
            return None
        return found

    def _is_paused(self, query: ReplicaQuery) -> bool:
        return monotonic() < query.paused_until

    def read_of(self, text: str, values: Sequence[Value]) -> ReplicaRead:
        """Return a query of the driver for `read_together`."""
        return ReplicaQuery(
            text, self.generation, [], can_cache=len(values) <= _MAX_COMPILED_VALUES
        ), values

    def read(
        self, query: ReplicaQuery, values: Sequence[Value], database: int, time: int
    ) -> Rows | None:
        """Return the rows of a query, if the file is of this database and has reached this time."""
        return self._run(self._read, query, values, database, time)

    def read_together(
        self, reads: Sequence[ReplicaRead], database: int, time: int
    ) -> ReplicaResult | None:
        """Return the rows of several queries from one snapshot, and the state of that snapshot.

        Return None unless the file is a copy of `database` and its clock has reached `time`.
        """
        return self._run(self._read_together, reads, database, time)

    def state(self) -> ReplicaState | None:
        """Return the state that the file shows now."""
        return self._run(self._look)

    def _read_state(self, connection: apsw.Connection) -> ReplicaState:
        """Return the state of the file, by one query."""
        return ReplicaState(*connection.execute(_STATE).get)

    def _look(self, connection: apsw.Connection) -> ReplicaState:
        self._state = self._read_state(connection)
        self._data_version = connection.data_version()
        return self._state

    def _read(
        self,
        connection: apsw.Connection,
        query: ReplicaQuery,
        values: Sequence[Value],
        database: int,
        time: int,
    ) -> Rows | None:
        state = self._state
        if state.time < time or state.database != database:
            state = self._look(connection)
            if state.time < time or state.database != database:
                return None
        rows = self._rows(connection, query, values)
        self.hits += 1
        return rows

    def _read_together(
        self, connection: apsw.Connection, reads: Sequence[ReplicaRead], database: int, time: int
    ) -> ReplicaResult | None:
        results: list[Rows] | None
        state, results = self._state, None
        # Most reads find the file as it was, and that shows without a transaction and a query for the state.
        if reads and state.time >= time and state.database == database:
            results = []
            for query, values in reads:
                results.append(self._rows(connection, query, values))
        if results is None or connection.data_version() != self._data_version:
            connection.execute("BEGIN")
            state, results = self._look(connection), None
            if state.time >= time and state.database == database:
                self._until = 0.0
                results = [self._rows(connection, query, values) for query, values in reads]
            connection.execute("COMMIT")
        if results is None:
            return None
        self.hits += 1
        return ReplicaResult(state, results, self._steps())

    def _steps(self) -> int:
        return self._ticks * _STEPS

    def _rows(
        self, connection: apsw.Connection, query: ReplicaQuery, values: Sequence[Value]
    ) -> Rows:
        if query.generation != self.generation:
            raise NeedsServer("another thread has opened the file again, perhaps with a new schema")
        if query.counts_table:
            self._is_late()
        try:
            rows: Rows = connection.execute(
                query.text, values, can_cache=query.can_cache
            ).fetchall()
        except Exception as error:
            if isinstance(error, NeedsServer) or self._is_late():
                query.paused_until = monotonic() + _SLOW_SECONDS
            raise
        if query.counts_table and self._is_late():
            query.paused_until = monotonic() + _SLOW_SECONDS
        return rows

    def _is_late(self) -> bool:
        """Return whether the running read has to end. Its time counts from the first call."""
        now = monotonic()
        self._until = self._until or now + _max_seconds()
        return now > self._until

    def _on_tick(self) -> bool:
        self._ticks += 1
        return self._is_late()

    def _find_query(self, connection: apsw.Connection, statement: Statement) -> ReplicaQuery | None:
        self._check_schema(connection)  # a table that was missing may be there now
        if statement.text not in self.queries:
            size = statement.estimated_bytes + 4000  # with its plan
            if not self.queries or self._plan_bytes + size > _MAX_PLAN_BYTES:
                self.queries, self._plan_bytes = {}, 0
            self._plan_bytes += size
            self.queries[statement.text] = None  # unless the next line succeeds
            self.queries[statement.text] = ReplicaQuery(
                text_for_replica(statement, self._schema),
                self.generation,
                _columns_of(connection, statement),
                ReadPlan(statement, self._schema),
                counts_table(statement),
                can_cache=statement.estimated_bytes <= _MAX_COMPILED_BYTES,
            )
        return self.queries[statement.text]

    # The connection

    def _run(
        self, work: Callable[..., T | None], *arguments: object, opens: bool = False
    ) -> T | None:
        """Return `work(connection, *arguments)`; None if there is no connection, or a query fails.

        After any other error the file is closed, and not opened again for 50 ms.
        """
        lock = self._lock
        if not (lock.acquire(False) or lock.acquire(timeout=_max_seconds())):
            return None
        try:
            connection = self._connection
            if connection is None:
                if not opens or not self.users or monotonic() < self._retry_at:
                    return None
                connection = self._open()
            self._until, self._ticks = 0.0, 0
            try:
                result = work(connection, *arguments)
            except errors_of_queries():  # the server has to say what is wrong
                result, self._until = None, inf
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
            if self._has_compiled:
                self._check_schema(connection)
        except errors_of_files() as error:
            self._fail(error)
            return None
        except BaseException:  # an interrupt must not leave a transaction open
            self.close()
            raise
        finally:
            lock.release()
        return result

    def _fail(self, error: Exception) -> None:
        import apsw

        self.close()
        self._retry_at = monotonic() + _PAUSE_SECONDS
        if isinstance(error, (apsw.CorruptError, apsw.NotADBError)):
            self.is_damaged = True

    def resume(self) -> None:
        """Let the next read open the file, although an earlier one could not."""
        self._retry_at = 0.0

    def _connect(self) -> apsw.Connection:
        import apsw

        check_access(self.path)
        os.stat(f"{self.path}-wal")
        self._inode = os.stat(self.path).st_ino
        self._connection = connection = apsw.Connection(
            self.path, apsw.SQLITE_OPEN_READONLY, statementcachesize=_KEPT_STATEMENTS
        )
        connection.execute("PRAGMA query_only = 1")
        return connection

    def _open(self) -> apsw.Connection:
        connection = self._connect()
        self.generation += 1
        connection.execute("BEGIN")
        texts = [connection.execute(text).get for text in SCHEMA_QUERIES]
        connection.execute("COMMIT")
        self._schema = schema_from_rows(texts, self._schema)
        self._install_hooks(connection)
        return connection

    def _install_hooks(self, connection: apsw.Connection) -> None:
        import apsw

        plain = apsw.Connection(":memory:")
        for name in CHECKED_FUNCTIONS:
            connection.create_scalar_function(name, partial(_call, plain, name), deterministic=True)
        self._limit_time(connection)
        connection.set_authorizer(self._on_compile)

    def _limit_time(self, connection: apsw.Connection) -> None:
        connection.set_progress_handler(self._on_tick, _STEPS)

    def _on_compile(self, *_: object) -> int:
        """Record that SQLite compiles a statement, as it does again after the schema has changed."""
        self._has_compiled = True
        return 0  # SQLITE_OK

    def _check_schema(self, connection: apsw.Connection) -> None:
        self._until = inf
        if connection.execute("PRAGMA schema_version").get != self._schema.version:
            raise OSError("the schema has changed, and perhaps the columns of the query")
        self._has_compiled = False

    def close_if_replaced(self) -> None:
        """Close the connection if the path has another file now, or the file another download."""

        def is_same(connection: apsw.Connection) -> bool:
            self._check_schema(connection)
            return os.stat(self.path).st_ino == self._inode

        with self._lock:
            if self.is_damaged or not self._run(is_same):
                self.close()

    def has_snapshots(self) -> bool:
        """Return whether a snapshot is in use."""
        with self._lock:
            opened = sum(each._connection is not None for each in self.snapshots)
            return opened > len(self.idle_snapshots)

    def end_snapshots(self) -> None:
        """Close the connections of all snapshots."""
        with self._lock:
            for snapshot in self.snapshots:
                snapshot.close()
            self.idle_snapshots.clear()

    def close(self) -> None:
        """Close the connection, and end the snapshots. The next read opens it again."""
        with self._lock:
            if self.snapshots:
                self.end_snapshots()
            connection, self._connection = self._connection, None
            self._state, self._data_version = _NO_STATE, -1
            self.queries = {}
            if connection is not None:
                self.generation += 1
                connection.close()


def errors_of_queries() -> tuple[type[Exception], ...]:
    import apsw

    errors = apsw.SQLError, apsw.InterruptError, apsw.MismatchError, apsw.TooBigError
    return NeedsServer, UnicodeError, *errors


def errors_of_files() -> tuple[type[Exception], ...]:
    import apsw

    return apsw.Error, OSError, UnicodeError


def _max_seconds() -> float:
    """Return for how long a read may keep this thread."""
    if (asyncio := sys.modules.get("asyncio")) is not None:
        with suppress(RuntimeError):
            asyncio.get_running_loop()
            return _MAX_SECONDS_IN_LOOP
    return _MAX_SECONDS


def _call(plain: apsw.Connection, function: str, *arguments: Any) -> Any:
    """Return the result of a built-in function, which is hidden in the file. Raises NeedsServer."""
    marks = ",".join("?" * len(arguments))
    result = plain.execute(f'SELECT "{function}"({marks})', arguments).get
    if reads_clock(function, arguments) or not is_supported_call(function, arguments, result):
        raise NeedsServer(f"the server may have another result of {function}() for its values")
    return result


def _columns_of(connection: apsw.Connection, statement: Statement) -> Columns:
    """Return the columns of a query, and do not run it."""
    import apsw

    columns: Columns = []

    def take(cursor: apsw.Cursor, *_: object) -> bool:
        columns.extend((name, (kind or "").lower()) for name, kind in cursor.get_description())
        return False

    cursor = connection.cursor()
    cursor.exec_trace = take
    with suppress(apsw.ExecTraceAbort):
        cursor.execute(statement.text, [None] * statement.placeholders.count, can_cache=False)
    return columns


def check_access(path: str) -> None:
    """Raise OSError if the file is missing, or if SQLite could make files beside it that its owner cannot write."""
    is_owner = os.geteuid() in (0, os.stat(path).st_uid)
    if not is_owner and os.access(os.path.dirname(path), os.W_OK):
        raise PermissionError(f"{path} belongs to another user")


# By their real paths.
_files: dict[str, ReplicaReader] = {}


def acquire(path: str) -> ReplicaReader:
    """Return the reader of the replica at a path, which the whole process shares. Pair it with `release`."""
    path = os.path.realpath(path)
    file = _files.setdefault(path, ReplicaReader(path))
    with file._lock:
        file.users += 1
    return file


def release(file: ReplicaReader) -> None:
    """Give back a file of `acquire`. After the last user its connection is closed."""
    with file._lock:
        file.users -= 1
        if not file.users:
            file.close()


def _close_files() -> list[Any]:
    """Close the files for a fork, and return their locks, which keep them closed."""
    files = [*_files.values()]
    for file in files:
        file._lock.acquire()
        file.close()
    return [file._lock for file in files]


before_fork.append(_close_files)
