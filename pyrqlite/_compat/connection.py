"""The interface of Python's `sqlite3`, for programs that were written for it: `from pyrqlite import sqlite3`.

All of its names are here. What a cluster cannot do raises an error that says what to do instead.
"""

from __future__ import annotations

import io
import os
import sqlite3
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar
from urllib.parse import parse_qs, unquote

import pyrqlite
from pyrqlite import options as _options
from pyrqlite._plan.determinism.freeze import unknown_state
from pyrqlite._protocol.capabilities import OLDEST_SQLITE
from pyrqlite._sql.statement import parse, split
from pyrqlite._sql.template import Template, bind_template
from pyrqlite._transport.io import Flow
from pyrqlite.options import make_options

if TYPE_CHECKING:
    from typing import Self

LEGACY_TRANSACTION_CONTROL = _options.LEGACY_TRANSACTION_CONTROL
sqlite_version_info = OLDEST_SQLITE
sqlite_version = ".".join(map(str, OLDEST_SQLITE))
dbapi2 = sys.modules[__name__]  # that of `sqlite3` would open a file
__all__ = [name for name in vars(sqlite3.dbapi2) if not name.startswith("_")]

# The server is built with SQLite's defaults. Newer versions allow more arguments of a function.
_LIMITS = {
    sqlite3.SQLITE_LIMIT_LENGTH: 1_000_000_000,
    sqlite3.SQLITE_LIMIT_SQL_LENGTH: 1_000_000_000,
    sqlite3.SQLITE_LIMIT_COLUMN: 2_000,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1_000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_VDBE_OP: 250_000_000,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_ATTACHED: 10,
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50_000,
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32_766,
    sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH: 1_000,
    sqlite3.SQLITE_LIMIT_WORKER_THREADS: 0,
}


def __getattr__(name: str) -> Any:
    """Return a name of the driver, or else a constant or function of `sqlite3`."""
    if name.startswith("__"):  # with its __path__, imports would find the modules of `sqlite3`
        raise AttributeError(name)
    return getattr(pyrqlite if name in pyrqlite.__all__ else sqlite3, name)


class Cursor(pyrqlite.Cursor):
    """The driver's cursor. As in `sqlite3`, a statement without a result has no rows, and that is no error."""

    _connection: Connection

    def _result(self) -> Sequence[Any]:
        self._check_open()
        return self._rows or ()

    def _execute(self, operation: str | Template, parameters: Any, *arguments: Any) -> Any:
        text = operation if isinstance(operation, str) else bind_template(operation)[0]
        self._connection._call_trace(text)
        lastrowid = self._rowid
        yield from super()._execute(operation, _without_nan(parameters), *arguments)
        if lastrowid is not None and parse(text).verb not in ("INSERT", "REPLACE"):
            self._rowid = lastrowid  # in `sqlite3` it stays until the next INSERT
        return self

    def _executemany(self, operation: str, rows: Iterable[Any], *arguments: Any) -> Any:
        self._connection._call_trace(operation)
        return super()._executemany(operation, map(_without_nan, rows), *arguments)

    def _executescript(self, script: str) -> Any:
        connection = self._connection
        is_open = connection.in_transaction or not connection.autocommit
        if is_open and connection.autocommit != LEGACY_TRANSACTION_CONTROL:
            return self._execute_in_transaction(script)
        connection._call_trace(script)
        return super()._executescript(script)

    def _execute_in_transaction(self, script: str) -> Flow[Self]:
        """Run a script as a part of the transaction. Only LEGACY_TRANSACTION_CONTROL commits before a script."""
        self._begin(script, {})
        cursor = self._connection.cursor()  # nobody sees the results
        for statement in split(script):
            yield from cursor._execute(statement, None, {})
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None if there is none."""
        return next(iter(self.fetchmany(1)), None)

    def _make_rows(self, rows: list[Any]) -> list[Any]:
        decode = self._connection.text_factory
        if decode is not str:
            rows = [
                tuple(decode(value.encode()) if isinstance(value, str) else value for value in row)
                for row in rows
            ]
        if self.row_factory is sqlite3.Row:  # it takes no cursor but its own
            return [pyrqlite.Row(self, row) for row in rows]
        return super()._make_rows(rows)


class Connection(pyrqlite.Connection):
    """The driver's connection, with the methods that only `sqlite3` has."""

    _cursor_class: ClassVar[type[Cursor]] = Cursor

    def __init__(
        self,
        database: str | bytes | os.PathLike[str],
        timeout: float = 5.0,
        detect_types: int = 0,
        isolation_level: str | None = "",
        *,
        uri: bool = False,
        autocommit: int = LEGACY_TRANSACTION_CONTROL,
        **options: Any,
    ) -> None:
        """Open the connection: `connect` describes the arguments."""
        if autocommit not in (True, False, LEGACY_TRANSACTION_CONTROL):
            raise ValueError(
                "autocommit must be True, False, or sqlite3.LEGACY_TRANSACTION_CONTROL"
            )
        # A program for a file does not expect that the outcome of a write can be unknown.
        options = {"exactly_once": True, **options}
        target, is_read_only = _target(database, uri)
        if autocommit != LEGACY_TRANSACTION_CONTROL:
            isolation_level = "SERIALIZABLE"  # then `sqlite3` does not look at it either
        super().__init__(
            make_options(
                target,
                lock_timeout=timeout,
                detect_types=detect_types,
                isolation_level=isolation_level,
                autocommit=autocommit,
                **options,
            )
        )
        self.text_factory: Callable[[bytes], Any] = str
        self._trace: Callable[[str], object] | None = None
        if is_read_only:
            self.execute("PRAGMA query_only = ON")
        self.session.has_sqlite3_interface = True

    @property
    def total_changes(self) -> int:
        """How many rows this connection has inserted, updated and deleted.

        Raises NotSupportedError if that is not known, as after a write whose triggers may have changed rows.
        """
        total = self.session.state.total_changes
        if total is None:
            raise unknown_state("total_changes")
        return total

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        """Have a function called with each statement, before it runs."""
        self._trace = trace_callback

    def _call_trace(self, statement: str) -> None:
        """Call the function that `set_trace_callback` has set. Its errors do not stop the program."""
        if self._trace is not None:
            with suppress(Exception):  # as in `sqlite3`
                self._trace(statement)

    def interrupt(self) -> None:
        """Do nothing: a statement ends after the time that the options `timeout` and `deadline` give it."""

    # Copies of the database

    @contextmanager
    def _backup_file(self) -> Iterator[str]:
        """Copy the database to a temporary file.

        Raises ProgrammingError if a transaction is open, since its writes would be missing.
        """
        if self.in_transaction:
            raise pyrqlite.ProgrammingError("the server makes the copy: commit or roll back first")
        with tempfile.TemporaryDirectory() as folder:
            file = os.path.join(folder, "copy.db")
            self.admin.backup(file, fmt="delete")
            yield file

    @contextmanager
    def _copy(self) -> Iterator[Path]:
        """Copy the database to a temporary file, without the tables of the driver."""
        import apsw

        with self._backup_file() as file:
            with closing(apsw.Connection(file)) as copy:
                own = copy.execute(
                    "SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'trigger') "
                    "AND substr(name, 1, ?) = ? ORDER BY type DESC",
                    (len(pyrqlite.INTERNAL_PREFIX), pyrqlite.INTERNAL_PREFIX),
                )
                for kind, name in list(own):
                    copy.execute(f"DROP {kind} {pyrqlite.quote_name(name)}")
            yield Path(file)

    def backup(self, target: Any, **options: Any) -> None:
        """Copy the database to a connection of `sqlite3`, or of this module. `options` are those of `sqlite3`.

        Raises ProgrammingError if a transaction is open, and the errors of `Admin.backup` and `Admin.load`.
        """
        # The standard library only copies pages here: its SQLite may be too old to read the schema.
        with self._copy() as file, closing(sqlite3.connect(file)) as copy:
            if not isinstance(target, pyrqlite.Connection):
                copy.backup(target, **options)
                return
            image_file = file.with_name("image.db")
            with closing(sqlite3.connect(image_file)) as image:
                copy.backup(image, **options)
            target.admin.load(image_file)

    def iterdump(self, *, filter: str | None = None) -> Iterator[str]:
        """Yield the statements that make the same database. `filter` is a LIKE pattern for names.

        Raises ProgrammingError if a transaction is open, and the errors of `Admin.backup`.
        """
        from pyrqlite.admin._dump import dump

        with self._backup_file() as file:
            yield from dump(file, like=filter or "%")

    def serialize(self) -> bytes:
        """Return the database as the bytes of a SQLite file.

        Raises ProgrammingError if a transaction is open, and the errors of `Admin.backup`.
        """
        with self._copy() as file:
            return file.read_bytes()

    def deserialize(self, data: bytes) -> None:
        """Replace the database by the bytes of a SQLite file, for all clients.

        Raises ProgrammingError if a transaction is open, and the errors of `Admin.load`.
        """
        self.admin.load(io.BytesIO(data))

    def getlimit(self, category: int, /) -> int:
        """Return a limit of SQLite, such as `SQLITE_LIMIT_VARIABLE_NUMBER`; ProgrammingError if there is none."""
        if category not in _LIMITS:
            raise pyrqlite.ProgrammingError("'category' is out of bounds")
        return _LIMITS[category]

    def setlimit(self, category: int, limit: int, /) -> int:
        """Return the limit, and do not change it: it belongs to the server."""
        return self.getlimit(category)

    # The server runs the SQL, so it cannot call Python. A program may still register what it never uses.

    def create_function(self, name: str, narg: int, func: Any, **options: Any) -> None:
        """Do nothing. A statement that calls the function fails with "no such function"."""

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Any) -> None:
        """Do nothing. A statement that calls the function fails with "no such function"."""

    def create_window_function(self, name: str, num_params: int, aggregate_class: Any) -> None:
        """Do nothing. A statement that calls the function fails with "no such function"."""

    def create_collation(self, name: str, callback: Any) -> None:
        """Do nothing. A statement that uses the collation fails with "no such collation sequence"."""

    def enable_load_extension(self, enable: bool) -> None:
        """Do nothing: rqlited loads extensions when it starts, with -extensions-path."""

    def load_extension(self, name: str, **options: Any) -> None:
        """Do nothing: rqlited loads extensions when it starts, with -extensions-path."""

    def set_authorizer(self, authorizer_callback: Any) -> None:
        """Raise NotSupportedError for a function: the server cannot ask it."""
        if authorizer_callback is not None:
            raise pyrqlite.NotSupportedError(
                "the server cannot ask a function of this program: give the user of the connection only the "
                "permission query"
            )

    def set_progress_handler(self, progress_handler: Any, n: int) -> None:
        """Raise NotSupportedError for a function: the server cannot call it."""
        if progress_handler is not None:
            raise pyrqlite.NotSupportedError(
                "the server cannot call a function of this program: limit the time with the option deadline"
            )

    def blobopen(self, table: str, column: str, row: int, **options: Any) -> None:
        """Raise NotSupportedError: a value is read and written as a whole."""
        raise pyrqlite.NotSupportedError(
            "a blob cannot be opened on a cluster: read it with SELECT, a part of it with substr(), and write it "
            "with UPDATE"
        )


def connect(
    database: str | bytes | os.PathLike[str],
    timeout: float = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Callable[..., Connection] = Connection,
    cached_statements: int = 128,
    uri: bool = False,
    *,
    autocommit: int = LEGACY_TRANSACTION_CONTROL,
    **options: Any,
) -> Connection:
    """Open a connection as `sqlite3.connect` does.

    `database` is the URL of a cluster (`http://host:4001`), or the path of a file, which a server in this process
    then uses. `timeout` is how many seconds a writer waits for others. `check_same_thread` and `cached_statements`
    have no effect. `options` are those of `pyrqlite.connect`; `exactly_once` is True by default.
    """
    return factory(
        database,
        timeout=timeout,
        detect_types=detect_types,
        isolation_level=isolation_level,
        uri=uri,
        autocommit=autocommit,
        **options,
    )


def _without_nan(parameters: Any) -> Any:
    """Return parameters with None in place of NaN: `sqlite3` stores NULL."""
    if type(parameters) is dict:
        return dict(zip(parameters, _without_nan([*parameters.values()]), strict=True))
    if not isinstance(parameters, (tuple, list)):
        return parameters
    is_nan = [isinstance(value, float) and value != value for value in parameters]
    if True not in is_nan:
        return parameters
    return [None if nan else value for nan, value in zip(is_nan, parameters, strict=True)]


def _target(database: str | bytes | os.PathLike[str], uri: bool) -> tuple[str, bool]:
    """Return what `pyrqlite.connect` calls this database, and whether it is only to be read."""
    name = os.fsdecode(database) or ":memory:"
    if name.lower().startswith(("http://", "https://")) or name.startswith(":memory:"):
        return name, False
    if not (uri and name.startswith("file:")):
        return f"file:{name.removeprefix('file:')}", False
    path, _, query = name.removeprefix("file:").partition("?")
    path = unquote(path.partition("#")[0])
    if path.startswith("//"):
        path = path[path.index("/", 2) :]
    wanted: Mapping[str, list[str]] = parse_qs(query)
    if wanted.get("mode") == ["memory"] or path == ":memory:":
        is_shared = wanted.get("cache") == ["shared"]
        name = path.removeprefix(":memory:") or "shared"
        return f":memory:{name}" if is_shared else ":memory:", False
    if wanted.get("mode") in (["ro"], ["rw"]) and not os.path.exists(path):
        raise pyrqlite.OperationalError("unable to open database file")
    return f"file:{path}", wanted.get("mode") == ["ro"]
