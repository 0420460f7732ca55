"""The SQLite file of a node, read by other processes of its machine.

rqlite allows that, but a careless reader gets wrong rows, or makes the node lose writes. So:

    rule                                           without it
    the connection may only read, and is not       it might change the file; an immutable file is read
    `immutable`                                    without locks, and its rows are torn
    the file is opened only while the node has     SQLite makes missing files as ours, and the node cannot
    it open, and only by who could not block it    write any more
    one connection for each file in a process      SQLite keeps one index of the WAL for a process: an old
                                                   connection spoils it for new ones
    closed before a fork                           the child would release the locks of its parent
    after each read the files are still the same   a node that restarts replaces the index of the WAL, and an
                                                   old connection returns wrong rows without an error
    a read ends after 50 ms                        while one runs, the node can make no snapshot
    only plain columns, found by an index          versions of SQLite differ in what functions return
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar

from pyrqlite._database import versions
from pyrqlite._forks import before_fork, with_lock
from pyrqlite._plan.access import Access
from pyrqlite._plan.local_read import Columns, plain_columns
from pyrqlite._plan.overrides import operations_in, used_override
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._plan.regions import ANYTHING, EVERYTHING
from pyrqlite._protocol.messages import Item, Result, Rows
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import Query
from pyrqlite.errors import InterfaceError

if TYPE_CHECKING:
    import apsw  # it is large, so it is imported when a file is read

T = TypeVar("T")

_MOST_SECONDS = 0.05
_PAUSE_SECONDS = 0.05
# For so long the nodes answer a query that took too long.
_SLOW_SECONDS = 10.0
_MOST_PLANS = 2048
# How many steps of SQLite's machine run between two looks at the time.
_STEPS = 2000


@dataclass(slots=True)
class LeaderState:
    """What a cluster's leader has said: the random number of its database, and the latest time that matters."""

    database: int
    time: int


@dataclass(slots=True)
class FileRows:
    """The rows of a query and its columns.

    For a transaction also the `times` of all names that they depend on, and the `results` that a node would return
    for the clock, the query `Access.keys` and the fetches.
    """

    columns: Columns
    rows: Rows
    times: Mapping[str, int] | None = None
    results: Sequence[Result] = ()


@dataclass(slots=True)
class _Verdict:
    """Whether the file can answer a query. It is filled in under the lock, and read without it."""

    is_made: bool = False
    columns: Columns | None = None  # None if it cannot


class NodeFile:
    """The file of a node, and the one connection of this process to it."""

    _lock: Any

    def __init__(self, path: str) -> None:
        self.path = path
        self._paths = os.fsencode(path), os.fsencode(f"{path}-shm")
        self.users = 0
        # How often it was opened or closed, and how many reads it has answered.
        self.generation = self.answers = 0
        self._verdict = lru_cache(_MOST_PLANS)(lambda text: _Verdict())
        self._slow_until: dict[str, float] = {}
        self._connection: apsw.Connection | None = None
        self._identity: tuple[int, ...] = ()
        self._schema: Schema | None = None
        self._accesses: list[tuple[Any, ...]] = []
        self._seen = LeaderState(0, 0)
        self._retry_at = self._until = 0.0
        with_lock(self, NodeFile.close)  # it is still open if the fork has not run `_before_fork`

    def columns_of(self, query: Query) -> Columns | None:
        """Return the columns of a query; None if the file cannot answer it, now or ever."""
        if query.statement is not query.original:
            return None  # it has values or functions that only the server understands
        for value in query.values:
            if type(value) is float:
                return None  # a comparison with a TEXT column makes a text of it
        return self._verdict(query.original.text).columns or self._run(
            self._find_columns, query, opens=True
        )

    def may_use(self, query: Query, overridden: frozenset[str]) -> bool:
        """Return whether a query may depend on one of these functions and collations."""
        schema = self._schema
        return schema is None or bool(
            used_override(ReadPlan.of(query.original, schema), overridden)
        )

    def read(
        self,
        query: Query,
        columns: Columns,
        known: LeaderState,
        access: Access | None = None,
        fetches: Sequence[Item] = (),
    ) -> FileRows | None:
        """Return the rows of a query with these `columns_of`; None if the file is older than what is known.

        For a transaction, `access` is that of the query, and `fetches` are run in the same snapshot.
        """
        found = self._run(self._read, query, columns, known, access, fetches)
        self.answers += found is not None
        return found

    def _read(
        self,
        connection: apsw.Connection,
        query: Query,
        columns: Columns,
        known: LeaderState,
        access: Access | None,
        fetches: Sequence[Item],
    ) -> FileRows | None:
        if self._seen.time < known.time or self._seen.database != known.database:
            self._seen = LeaderState(*connection.execute(versions.DATABASE_AND_CLOCK).get)
            if self._seen.time < known.time or self._seen.database != known.database:
                return None
        if self._verdict(query.original.text).columns is not columns:
            return None  # another thread has opened the file again, perhaps with a new schema
        if access is None:
            return FileRows(columns, self._rows(connection, query))
        return self._read_in(connection, query, columns, access, fetches)

    def _read_in(
        self,
        connection: apsw.Connection,
        query: Query,
        columns: Columns,
        access: Access,
        fetches: Sequence[Item],
    ) -> FileRows:
        """Return the rows and what they depend on, from one snapshot.

        Each name has its own time: a node that has missed a write may show a later clock nevertheless.
        """
        connection.execute("BEGIN")
        rows = self._rows(connection, query)
        reads, results = access.read_set, []
        if access.keys is not None:
            keys = _execute(connection, access.keys)
            reads = access.with_keys(keys)
            results.append(_result(keys))
        results += [_result(_execute(connection, fetch)) for fetch in fetches]
        times = dict(_execute(connection, versions.times_of([*reads, EVERYTHING, ANYTHING])))
        clock = [times[ANYTHING], connection.execute("PRAGMA schema_version").get]
        connection.execute("COMMIT")
        return FileRows(columns, rows, times, [_result([clock]), *results])

    def version(self) -> tuple[int, int] | None:
        """Return what is different after each commit; None if the file cannot be read now."""
        return self._run(
            lambda connection: (
                self.generation,
                int(connection.execute("PRAGMA data_version").get),
            ),
            opens=True,
        )

    def times(self, names: Iterable[str]) -> dict[str, int] | None:
        """Return the times of these names; None if the file cannot be read now."""
        return self._run(lambda connection: dict(_execute(connection, versions.times_of([*names]))))

    def _run(
        self, work: Callable[..., T | None], *arguments: object, opens: bool = False
    ) -> T | None:
        """Return `work(connection, *arguments)`; None if there is no connection.

        After any error the file is closed, and not opened again for 50 ms.
        """
        import apsw

        with self._lock:
            try:
                if self._connection is None:
                    if not opens or not self.users or monotonic() < self._retry_at:
                        return None
                    self._open()
                self._until = monotonic() + _MOST_SECONDS
                result = work(self._connection, *arguments)
                if self._files() != self._identity:
                    raise OSError("the node was restarted")
            except (apsw.Error, OSError, InterfaceError, UnicodeError):
                self.close()
                self._retry_at = monotonic() + _PAUSE_SECONDS
                return None
            except BaseException:  # an interrupt must not leave a transaction open
                self.close()
                raise
            return result

    def _open(self) -> None:
        import apsw

        check_access(self.path)
        self._identity = self._files()
        os.stat(f"{self.path}-wal")
        self._connection = connection = apsw.Connection(self.path, apsw.SQLITE_OPEN_READONLY)
        self.generation += 1
        connection.execute("PRAGMA query_only = 1")
        connection.set_progress_handler(lambda: monotonic() > self._until, _STEPS)
        # It is called when SQLite compiles a statement, as it does again after the schema has changed.
        connection.set_authorizer(self._record_access)

    def _record_access(self, *access: Any) -> int:
        self._accesses.append(access)
        return 0  # SQLITE_OK

    def _files(self) -> tuple[int, ...]:
        file, index = os.stat(self._paths[0]), os.stat(self._paths[1])
        return file.st_dev, file.st_ino, index.st_ino

    def close(self) -> None:
        """Close the connection. The next read opens it again."""
        with self._lock:
            connection, self._connection = self._connection, None
            self._schema, self._seen = None, LeaderState(0, 0)
            self._verdict.cache_clear()
            if connection is not None:
                self.generation += 1
                connection.close()

    def _rows(self, connection: apsw.Connection, query: Query) -> Rows:
        self._accesses.clear()
        statement = query.original
        try:
            rows = connection.execute(statement.text, query.values).fetchall()
        except Exception:
            now = monotonic()
            if now > self._until:
                self._slow_until = {text: at for text, at in self._slow_until.items() if at > now}
                self._slow_until[statement.text] = now + _SLOW_SECONDS
            raise
        if self._accesses:  # SQLite has compiled it
            self._check_schema(connection)
        return rows

    def _check_schema(self, connection: apsw.Connection) -> None:
        version = connection.execute("PRAGMA schema_version").get
        if self._schema is None or self._schema.version != version:
            raise OSError("the schema has changed, and perhaps the columns of the query")

    def _find_columns(self, connection: apsw.Connection, query: Query) -> Columns | None:
        if monotonic() < self._slow_until.get(query.original.text, 0.0):
            return None
        if self._schema is None:
            connection.execute("BEGIN")
            texts = [connection.execute(text).get for text in SCHEMA_QUERIES]
            connection.execute("COMMIT")
            self._schema = schema_from_rows(texts)
        self._check_schema(connection)  # a table or an index that was missing may be there now
        verdict = self._verdict(query.original.text)
        if not verdict.is_made:
            columns = plain_columns(query.original, self._schema)
            if columns is not None and self._uses_indexes(connection, query, self._schema):
                verdict.columns = columns
            verdict.is_made = True
        return verdict.columns

    def _uses_indexes(self, connection: apsw.Connection, query: Query, schema: Schema) -> bool:
        """Return whether a query only reads ordinary tables, by their indexes, and calls no function."""
        import apsw

        self._accesses.clear()
        explain = f"EXPLAIN QUERY PLAN {query.original.text}"
        try:
            # A cached statement is not compiled again, so its accesses would be missing.
            plan = connection.execute(explain, query.values, can_cache=False).fetchall()
        except apsw.SQLError:
            return False  # the server has to say what is wrong with it
        tables = {access[1] for access in self._accesses if access[0] == apsw.SQLITE_READ}
        # SQLite 3.55 also reports the functions in the DEFAULT of a column, which a query does not call.
        called = operations_in(query.original.tree)
        actions = {
            action
            for action, _, name, _, view in self._accesses
            if action != apsw.SQLITE_FUNCTION or view is not None or name.lower() in called
        }
        return (
            not any(str(detail).startswith("SCAN") for *_, detail in plan)
            and actions <= {apsw.SQLITE_SELECT, apsw.SQLITE_READ}
            and all(_is_ordinary(schema, name) for name in tables)
        )


def _is_ordinary(schema: Schema, name: str) -> bool:
    table = schema.table(name)
    return (
        table is not None
        and table.kind == "table"
        and not any(column.generated for column in table.columns)
    )


def _execute(connection: apsw.Connection, item: Item) -> list[Any]:
    text, *values = [item] if isinstance(item, str) else item
    return connection.execute(text, values).fetchall()


def _result(values: list[list[Any]]) -> Result:
    return Result([], [], values, None, 0, None)


def check_access(path: str) -> None:
    """Raise InterfaceError if this process could make files that the node cannot write to."""
    if not hasattr(os, "geteuid"):
        raise InterfaceError("local needs Linux, macOS or another Unix: leave the option out")
    try:
        owner = os.stat(path).st_uid
    except OSError:
        return  # the node may not be started yet
    if os.geteuid() in (0, owner) or not os.access(
        os.path.dirname(os.path.realpath(path)), os.W_OK
    ):
        return
    raise InterfaceError(
        f"local={path!r}: this process may write to the directory, but is not the owner of the file, so that it "
        "could keep the node from writing: run it as the user of rqlited, or mount the directory read-only"
    )


# By their real paths.
_files: dict[str, NodeFile] = {}


def acquire(path: str) -> NodeFile:
    """Return the file at a path: the same object for all users in this process."""
    path = os.path.realpath(path)
    file = _files.setdefault(path, NodeFile(path))
    with file._lock:
        file.users += 1
    return file


def release(file: NodeFile) -> None:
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
