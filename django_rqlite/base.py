"""The connection: Django's SQLite backend over rqlite, with transactions of the driver."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import chain
from operator import itemgetter
from typing import Any
from weakref import WeakKeyDictionary

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.sqlite3.base import FORMAT_QMARK_REGEX
from django.db.backends.sqlite3.base import DatabaseWrapper as SQLiteWrapper
from django.db.backends.utils import debug_transaction
from django.db.utils import Error, OperationalError
from django.utils.asyncio import async_unsafe
from django.utils.dateparse import parse_date, parse_datetime, parse_time
from django.utils.functional import cached_property

import pyrqlite
from django_rqlite import dbapi
from django_rqlite.client import DatabaseClient
from django_rqlite.constraint_check import passes_quick_check
from django_rqlite.creation import DatabaseCreation
from django_rqlite.errors import ErrorWrapper
from django_rqlite.features import DatabaseFeatures
from django_rqlite.internal_atomics import InternalAtomic, internal_atomic
from django_rqlite.introspection import DatabaseIntrospection
from django_rqlite.memory_databases import keep_in_memory
from django_rqlite.migrate_command import lock_running_command
from django_rqlite.operations import DatabaseOperations
from django_rqlite.probes import UsableFunctions
from django_rqlite.schema import DatabaseSchemaEditor
from django_rqlite.settings import connection_parameters, transaction_mode, with_secrets
from django_rqlite.validation import DatabaseValidation
from pyrqlite import hooks
from pyrqlite.errors import hides_locals
from pyrqlite.row import RowFactory

Parameters = Sequence[Any] | Mapping[str, Any]

# For so long after an answer, an open socket counts as evidence that the cluster is there.
_TRUSTED_SECONDS = 3.0
# The driver ignores these usual settings of `init_command`, but asks the server for the value to return. That would
# cost each page of a site several requests.
_IGNORED_SETTING = re.compile(
    r"\s*PRAGMA\s+(journal_mode|journal_size_limit|mmap_size|wal_autocheckpoint)\s*=", re.IGNORECASE
)

# Cursors convert the values of columns with these declared types, as in Django's SQLite backend.
_CONVERTERS: dict[str, Callable[[str], Any]] = {
    "bool": "1".__eq__,
    "date": parse_date,
    "time": parse_time,
    "datetime": parse_datetime,
    "timestamp": parse_datetime,
}


class Cursor(pyrqlite.Cursor):
    """The driver's cursor, with Django's placeholders `%s` and `%(name)s`; `%%` is then a percent sign."""

    # It gets the text of each statement before that runs.
    before_statement: Callable[[str], None]

    def execute(  # type: ignore[override]  # the options of a call are the driver's, not Django's
        self, query: str, params: Parameters | None = None
    ) -> Cursor:
        """Run one statement, and return this cursor."""
        self.before_statement(query)
        if params is None:
            super().execute(query)
        else:
            super().execute(_with_question_marks(query, params), params)
        # Names stay out of the cache key: an unnamed column has its whole expression as its name.
        self.row_factory = _row_factory(tuple(map(_DECLARED_TYPE, self.description or ())))
        return self

    def executemany(  # type: ignore[override]
        self, query: str, param_list: Iterable[Parameters]
    ) -> Cursor:
        """Run one statement for each set of parameters, and return this cursor."""
        rows = iter(param_list)
        first = next(rows, None)
        if first is None:
            return self
        self.before_statement(query)
        return super().executemany(_with_question_marks(query, first), chain([first], rows))

    def fetchone(self) -> Any:
        """Return the next row; None after the last one, or if the statement returns no rows."""
        return None if self.description is None else super().fetchone()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next rows; an empty list if the statement returns no rows."""
        return [] if self.description is None else super().fetchmany(size)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows; an empty list if the statement returns no rows."""
        return [] if self.description is None else super().fetchall()


_DECLARED_TYPE = itemgetter(1)


@lru_cache(maxsize=256)
def _row_factory(types: tuple[object, ...]) -> RowFactory[Any] | None:
    """Return what converts the values of rows as Django's SQLite backend does; None if nothing is converted."""
    found = [_converter(str(declared or "")) for declared in types]

    def convert_row(cursor: object, row: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(
            value if convert is None or value is None else convert(str(value))
            for value, convert in zip(row, found, strict=True)
        )

    return convert_row if any(found) else None


def _converter(declared: str | None) -> Callable[[str], Any] | None:
    if not declared:
        return None
    return _CONVERTERS.get(declared.partition("(")[0].partition(" ")[0].lower())


def _with_question_marks(query: str, params: Parameters) -> str:
    if isinstance(params, Mapping):
        return query % {name: f":{name}" for name in params}
    return FORMAT_QMARK_REGEX.sub("?", query).replace("%%", "%")


@dataclass(frozen=True)
class ServerInfo:
    """The version of a server's SQLite, its usable functions in lower case, and if it enforces foreign keys."""

    version: tuple[int, ...]
    functions: UsableFunctions
    foreign_keys: bool


_servers: WeakKeyDictionary[object, ServerInfo] = WeakKeyDictionary()


def server_of(
    connection: pyrqlite.Connection, connect: Callable[[], pyrqlite.Connection]
) -> ServerInfo:
    """Return what the cluster can do. The first call of a process asks it, and needs autocommit mode."""
    database = hooks.database_key(connection)
    if database not in _servers:
        _servers[database] = _load_server(connection, connect)
    return _servers[database]


def _load_server(
    connection: pyrqlite.Connection, connect: Callable[[], pyrqlite.Connection]
) -> ServerInfo:
    version, functions = connection.execute(
        "SELECT sqlite_version(), (SELECT json_group_array(DISTINCT lower(name)) FROM pragma_function_list)"
    ).fetchone()
    (foreign_keys,) = connection.execute("PRAGMA foreign_keys").fetchone()
    names = UsableFunctions(json.loads(functions), connect)
    return ServerInfo(tuple(map(int, version.split("."))), names, bool(foreign_keys))


def _needs_ping(connection: pyrqlite.Connection) -> bool:
    """Return whether a new connection has to ask if the cluster is there, as health checks expect of it."""
    options = connection.options
    allows_stale = options.freshness is not None or (options.level or "").lower() == "none"
    if options.is_embedded or (options.replica is not None and allows_stale):
        return False  # it can read without a cluster
    return not hooks.has_responded_within(connection, _TRUSTED_SECONDS)


class DatabaseWrapper(SQLiteWrapper):
    """Django's connection to an rqlite cluster.

    Outside of transactions the driver's connection is in autocommit mode. Beginning a transaction sends nothing.
    `vendor` stays "sqlite", because Django's expressions choose their SQL by it.
    """

    display_name = "rqlite"
    Database = dbapi
    SchemaEditorClass = DatabaseSchemaEditor
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations
    validation_class = DatabaseValidation

    # The outermost block, if Django has opened it by itself.
    internal_atomic: InternalAtomic | None = None
    _waits_for_restart = False

    def get_connection_params(self) -> dict[str, Any]:
        """Return the keyword arguments of the driver's `connect`."""
        self.transaction_mode = transaction_mode(self.settings_dict)
        return with_secrets(connection_parameters(self.settings_dict, self.alias))

    @hides_locals
    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> pyrqlite.Connection:
        """Open a connection, and run `init_command`. Raises OperationalError if the cluster is gone.

        The first connection of a process also asks what the server can do.
        """
        connect = partial(pyrqlite.connect, **conn_params, autocommit=True)
        try:
            connection = connect()
        except pyrqlite.InterfaceError as error:
            raise ImproperlyConfigured(f"DATABASES[{self.alias!r}]: {error}") from error
        if str(conn_params.get("target", "")).startswith(":memory:"):
            keep_in_memory(conn_params)
        try:
            self._server = server_of(connection, connect)
            if _needs_ping(connection):
                if self._waits_for_restart:
                    connection.execute("SELECT 1")
                else:
                    connection.ping()
            for statement in (self.settings_dict["OPTIONS"].get("init_command") or "").split(";"):
                if statement.strip() and not _IGNORED_SETTING.match(statement):
                    connection.execute(statement)
        except BaseException:
            connection.close()
            raise
        return connection

    def _connect_for_query(self) -> None:
        """Connect if necessary. Unlike `ensure_connection()`, which health checks call, wait for a restart."""
        if self.connection is None:
            self._waits_for_restart = True
            try:
                self.ensure_connection()
            finally:
                self._waits_for_restart = False

    def _cursor(self, name: str | None = None) -> Any:
        self.close_if_health_check_failed()
        self._connect_for_query()
        return super()._cursor(name)

    def get_autocommit(self) -> bool:
        """Return whether autocommit is on. `atomic()` opens the connection through this method."""
        self._connect_for_query()
        return bool(super().get_autocommit())

    def set_autocommit(self, autocommit: bool, *args: Any, **kwargs: Any) -> None:
        """Turn autocommit on or off. If the health check fails, wait for a restart."""
        self.close_if_health_check_failed()
        self._connect_for_query()
        restores_autocommit = autocommit or self.get_autocommit()
        try:
            super().set_autocommit(autocommit, *args, **kwargs)
        except BaseException as error:
            # If a signal handler raises here, atomic() does not clean up. Later writes would never be committed.
            if restores_autocommit and not isinstance(error, Error) and self.connection is not None:
                self.connection.rollback()
                self._set_autocommit(True)
                self.autocommit = True
            raise

    def prepare_database(self) -> None:
        """Make sure that `migrate`, which calls this first, applies migrations only under its lock."""
        lock_running_command(sys._getframe(1))

    @cached_property
    def wrap_database_errors(self) -> ErrorWrapper:
        """The context manager that raises Django's errors in place of the driver's."""
        return ErrorWrapper(self)

    @property
    def server(self) -> ServerInfo:
        """What the server can do; it opens the connection if necessary."""
        self._connect_for_query()
        return self._server

    def get_database_version(self) -> tuple[int, ...]:
        """Return the version of the server's SQLite."""
        return self.server.version

    @property
    def is_serializable(self) -> bool:
        """Whether transactions are SERIALIZABLE."""
        self._connect_for_query()
        return bool(self.connection.options.isolation_level.upper() == "SERIALIZABLE")

    def create_cursor(self, name: str | None = None) -> Cursor:
        """Return a new cursor. If it has a name, its result is a stream, as with PostgreSQL."""
        # Test suites rely on SQLite's primary keys, but a key reservation would outlive a TestCase's rollback.
        in_test_case = bool(self.atomic_blocks) and self.atomic_blocks[0]._from_testcase
        hooks.set_gapless_keys(self.connection, in_test_case or self.creation.is_creating)
        cursor = Cursor(self.connection)
        cursor.before_statement = self._begin_internal_atomic
        return hooks.enable_streaming(cursor) if name else cursor

    @async_unsafe
    def chunked_cursor(self) -> Any:
        """Return the cursor for `QuerySet.iterator()`."""
        return self._cursor(name="stream")

    @async_unsafe
    def close(self) -> None:
        """Close the connection. Writes that were not committed are lost, with a warning."""
        BaseDatabaseWrapper.close(self)

    def close_if_unusable_or_obsolete(self) -> None:
        """Close the connection if it is old, or has had an error. Django calls this between two requests.

        A new connection seldom costs a request. A ping would wait for a missing leader, and delay the next page.
        With CONN_HEALTH_CHECKS the user has asked for pings.
        """
        if self.errors_occurred and not self.settings_dict["CONN_HEALTH_CHECKS"]:
            self.close()
        driver = self.connection
        if not (driver is None or driver.closed or driver.in_transaction or self.in_atomic_block):
            driver.rollback()  # the next request must not hear of a write that was interrupted
        if not (driver is None or driver.closed):
            # Another machine may have served the user's last request.
            hooks.begin_consistency_scope(driver)
        super().close_if_unusable_or_obsolete()

    def is_usable(self) -> bool:
        """Return whether the cluster answers; it opens the connection if necessary."""
        try:
            self.ensure_connection()
            self.connection.ping()
        except (Error, pyrqlite.Error):
            return False
        return True

    # Transactions.

    def _commit(self) -> None:
        try:
            super()._commit()
        except BaseException as error:
            # Django rolls back only after its own errors, not after that of a signal handler.
            if not isinstance(error, Error) and self.connection is not None:
                self.connection.rollback()
            raise

    def _savepoint_allowed(self) -> bool:
        return BaseDatabaseWrapper._savepoint_allowed(self)

    def _set_autocommit(self, autocommit: bool) -> None:
        self.internal_atomic = None
        with self.wrap_database_errors:
            self.connection.autocommit = autocommit

    def _start_transaction_under_autocommit(self) -> None:
        with debug_transaction(self, "BEGIN"):
            # The application has sent a BEGIN. Turning autocommit off would commit that transaction.
            if self.connection.in_transaction:
                raise OperationalError("cannot start a transaction within a transaction")
            mode = self.transaction_mode or "DEFERRED"
            block = internal_atomic() if mode == "DEFERRED" else None
            if block is None:
                # Only an explicit transaction validates each result before it shows it.
                with self.wrap_database_errors:
                    self.connection.execute(f"BEGIN {mode}")
            self._set_autocommit(block is InternalAtomic.SHOWS)
            self.internal_atomic = block

    def _begin_internal_atomic(self, sql: str) -> None:
        """Begin the transaction of a block that Django has opened, if this statement is the first to need it."""
        if self.internal_atomic is None or self.connection.in_transaction:
            return
        if begin := self.internal_atomic.begin_before(sql):
            self.connection.execute(begin)
            self.connection.autocommit = False

    # Foreign keys. Django declares them as deferred, so the server checks them at the commit.

    def disable_constraint_checking(self) -> bool:
        """Return False: the checks stay on, and wait for the commit."""
        return False

    def enable_constraint_checking(self) -> None:
        """Do nothing, since the checks are always on."""

    def check_constraints(self, table_names: Iterable[str] | None = None) -> None:
        """Raise IntegrityError if a row violates a foreign key. By default, all tables are checked."""
        in_test_case = bool(self.atomic_blocks) and self.atomic_blocks[0]._from_testcase
        if in_test_case and table_names is None and not self.needs_rollback:
            with self.wrap_database_errors:
                if passes_quick_check(self):
                    return
        super().check_constraints(table_names)

    def is_in_memory_db(self) -> bool:
        """Return False, since threads can share the server in this process, even if its database is in memory."""
        return False
