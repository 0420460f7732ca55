"""The dialect that the blocking and the asyncio one share: SQLAlchemy's SQLite dialect, over an rqlite server."""

from __future__ import annotations

import re
import weakref
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from sqlalchemy import BinaryExpression, event, exc, pool, util
from sqlalchemy import types as sqltypes
from sqlalchemy.dialects.sqlite.base import (
    DATE,
    DATETIME,
    SQLiteCompiler,
    SQLiteDDLCompiler,
    SQLiteDialect,
    SQLiteExecutionContext,
)
from sqlalchemy.engine.cursor import CursorFetchStrategy
from sqlalchemy.sql.compiler import InsertmanyvaluesSentinelOpts
from sqlalchemy.sql.util import surface_selectables_only

import pyrqlite
from pyrqlite import hooks
from pyrqlite.errors import hides_locals
from pyrqlite.options import allow_foreign_keys
from sqlalchemy_rqlite.batch_copy import with_conversions
from sqlalchemy_rqlite.batch_mode import is_copy, is_step, mark_migration, step
from sqlalchemy_rqlite.reflection import Reflection
from sqlalchemy_rqlite.snapshots import keep_snapshot_if_begun, watch_sessions
from sqlalchemy_rqlite.urls import MEMORY, connect_arguments

if TYPE_CHECKING:
    from types import ModuleType

    from sqlalchemy import URL, Connection, Engine
    from sqlalchemy.engine.interfaces import (
        ConnectArgsType,
        DBAPIConnection,
        DBAPICursor,
        DBAPIModule,
        Dialect,
        IsolationLevel,
        PoolProxiedConnection,
    )

OLDEST_SQLITE = (3, 35, 0)  # the first with RETURNING

# Execution options, and the arguments of the driver's cursor() that they set.
CURSOR_OPTIONS = {
    "rqlite_level": "level",
    "rqlite_freshness": "freshness",
    "rqlite_freshness_strict": "freshness_strict",
    "rqlite_at_least": "at_least",
    "rqlite_timeout": "timeout",
}


def _wait_policy(lock: Any) -> str:
    if lock.read:  # a reader must not miss a row, or fail, because another reader has it
        return ""
    return " NOWAIT" * bool(lock.nowait) + " SKIP LOCKED" * bool(lock.skip_locked)


class RqliteDDLCompiler(SQLiteDDLCompiler):
    """SQLite's DDL compiler, which also lets a migration widen an AUTOINCREMENT key to BigInteger."""

    def get_column_specification(self, column: Any, **kwargs: Any) -> str:
        """Return a column definition. AUTOINCREMENT requires the type name INTEGER, which also has 64 bits."""
        text: str = super().get_column_specification(column, **kwargs)
        return text.replace(" BIGINT ", " INTEGER ", 1) if text.endswith(" AUTOINCREMENT") else text


class RqliteCompiler(SQLiteCompiler):
    """SQLite's compiler, without the functions that only Python's `sqlite3` has."""

    def visit_select(self, select_stmt: Any, *args: Any, **kw: Any) -> str:
        """Compile a SELECT, and keep its lock clause on the outermost query.

        For `joinedload()` with a limit and `of=`, the ORM moves the clause into a subquery, which locks nothing.
        """
        text: str = super().visit_select(select_stmt, *args, **kw)
        lock = None if self.stack else select_stmt._for_update_arg
        state: Any = self.compile_state
        if lock is not None and state is not None and state.statement._for_update_arg is None:
            return f"{text} FOR UPDATE{_wait_policy(lock)}"
        return text

    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> str:
        """Compile an INSERT. When Alembic copies a table, convert the columns whose types change."""
        if is_copy(insert_stmt):
            insert_stmt = with_conversions(insert_stmt, self)
        text: str = super().visit_insert(insert_stmt, *args, **kw)
        return text

    def for_update_clause(self, select: Any, **kw: Any) -> str:
        """Return the lock clause. The driver has only exclusive locks, and none in subqueries."""
        if len(self.stack) > 1:
            return ""
        lock, clause = select._for_update_arg, " FOR UPDATE"
        if lock.of:
            tables = (table for each in lock.of for table in surface_selectables_only(each))
            as_name = {**kw, "ashint": True, "use_schema": False}
            names = dict.fromkeys(self.process(table, **as_name) for table in tables)
            clause += f" OF {', '.join(names)}"
        return clause + _wait_policy(lock)

    def visit_floordiv_binary(self, binary: BinaryExpression[Any], operator: Any, **kw: Any) -> str:
        """Return the SQL for `//`. The server has no FLOOR(), which keeps the type of its argument."""
        operands = binary.left, binary.right
        quotient = " / ".join(self.process(each, **kw) for each in operands)
        if all(each.type._type_affinity is sqltypes.Integer for each in operands):
            return quotient
        floor = f"round({quotient}) - (round({quotient}) > {quotient})"
        return f"CASE typeof({quotient}) WHEN 'real' THEN {floor} ELSE {quotient} END"

    def visit_between_op_binary(
        self, binary: BinaryExpression[Any], operator: Any, **kw: Any
    ) -> str:
        """Return a BETWEEN in parentheses.

        Without them rqlite's own parser takes an OR after it for a part of the BETWEEN, and misses a RETURNING.
        """
        return f"({super().visit_between_op_binary(binary, operator, **kw)})"

    def visit_not_between_op_binary(
        self, binary: BinaryExpression[Any], operator: Any, **kw: Any
    ) -> str:
        """Return a NOT BETWEEN in parentheses, for the same reason."""
        return f"({super().visit_not_between_op_binary(binary, operator, **kw)})"


def _driver_converts(dialect: Dialect) -> bool:
    return bool(getattr(dialect, "native_datetime", False))


class DriverDate(DATE):
    """A DATE. If `native_datetime` is set, the driver converts the values, and SQLAlchemy does not."""

    def bind_processor(self, dialect: Dialect) -> Any:
        """Return the function from dates to texts; None if the driver converts them."""
        return None if _driver_converts(dialect) else super().bind_processor(dialect)

    def result_processor(self, dialect: Dialect, coltype: object) -> Any:
        """Return the function from texts to dates; None if the driver converts them."""
        return None if _driver_converts(dialect) else super().result_processor(dialect, coltype)


class DriverTimestamp(DATETIME):
    """A TIMESTAMP. If `native_datetime` is set, the driver converts the values, and SQLAlchemy does not."""

    def bind_processor(self, dialect: Dialect) -> Any:
        """Return the function from datetimes to texts; None if the driver converts them."""
        return None if _driver_converts(dialect) else super().bind_processor(dialect)

    def result_processor(self, dialect: Dialect, coltype: object) -> Any:
        """Return the function from texts to datetimes; None if the driver converts them."""
        return None if _driver_converts(dialect) else super().result_processor(dialect, coltype)


class _InsertedKeys(Sequence[Any]):
    """The primary key of one new row, as a list that reads `lastrowid` only when it is used.

    For an upsert in a transaction `lastrowid` takes a request, and makes the inserts of others a conflict.
    """

    def __init__(self, make_key: Callable[..., Any], parameters: Any, cursor: DBAPICursor) -> None:
        self._make_key, self._parameters, self._cursor = make_key, parameters, cursor

    def __len__(self) -> int:
        return 1

    def __getitem__(self, index: Any) -> Any:
        key = self._make_key(None, self._parameters)
        if None in key:
            key = self._make_key(self._cursor.lastrowid, self._parameters)
        return [key][index]

    def __eq__(self, other: object) -> bool:
        return list(self) == other

    __hash__ = None  # type: ignore[assignment]  # as for a list


class RqliteExecutionContext(SQLiteExecutionContext):
    """Creates cursors with the execution options of a statement."""

    def create_default_cursor(self) -> DBAPICursor:
        """Return a cursor of the driver with the options of this execution."""
        options = {
            argument: self.execution_options[name]
            for name, argument in CURSOR_OPTIONS.items()
            if name in self.execution_options
        }
        return self._dbapi_connection.cursor(**options)

    def create_server_side_cursor(self) -> DBAPICursor:
        """Return a cursor whose result is a stream, for `yield_per` and `stream_results`."""
        default: Any = self.create_default_cursor()
        cursor: DBAPICursor = hooks.enable_streaming(default)
        return cursor

    def pre_exec(self) -> None:
        """Let a `begin()` block read one snapshot of the replica."""
        if isinstance(self.dialect, RqliteDialect) and self.dialect._has_replica:
            keep_snapshot_if_begun(self.root_connection)

    def post_exec(self) -> None:
        """Keep SQLAlchemy from fetching after a statement without rows, if the connection has `stream_results`."""
        if self.execution_options.get("stream_results") and self.cursor.description is None:
            self.cursor_fetch_strategy = CursorFetchStrategy()  # only the default one is replaced

    def _setup_ins_pk_from_lastrowid(self) -> Sequence[Any]:
        compiled: Any = self.compiled
        make_key = compiled._inserted_primary_key_from_lastrowid_getter
        return _InsertedKeys(make_key, self.compiled_parameters[0], self.cursor)

    def fetchall_for_returning(self, cursor: DBAPICursor) -> Sequence[Any]:
        """Return the rows of a RETURNING.

        Raises InvalidRequestError if the keys do not ascend, since then rows and objects cannot be matched.
        """
        rows: Sequence[Any] = super().fetchall_for_returning(cursor)
        many = getattr(self.compiled, "_insertmanyvalues", None)
        if many is not None and many.implicit_sentinel:
            keys = [row[-1] for row in rows]
            ascending = sorted(keys)
            # SQLite counts keys up. After the largest possible key it chooses random ones, of 62 bits.
            if keys != ascending and ascending[-1] - ascending[0] > 1 << 32:
                raise exc.InvalidRequestError(
                    "the keys of the rows of one INSERT do not ascend, so rows and objects cannot be matched: the "
                    "largest possible key of the table is in use. Give keys yourself, or use AUTOINCREMENT"
                )
        return rows


class RqliteDialect(Reflection):
    """SQLAlchemy's SQLite dialect over an rqlite server.

    `name` stays "sqlite", because Alembic, `@compiles(..., "sqlite")` and `with_variant` look for it.
    """

    supports_statement_cache = True
    statement_compiler = RqliteCompiler
    ddl_compiler = RqliteDDLCompiler
    execution_ctx_cls = RqliteExecutionContext
    returns_native_bytes = True
    supports_server_side_cursors = True

    # SQLite gives ascending keys to the rows of one INSERT, in their order. So SQLAlchemy can match the rows of the
    # RETURNING with its objects, and inserts many of them with one request.
    insertmanyvalues_implicit_sentinel = InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT
    # SQLite allows 32766. The driver needs some of them for the keys of new rows.
    insertmanyvalues_max_parameters = 16_000
    insertmanyvalues_page_size = 10_000

    colspecs = util.update_copy(
        SQLiteDialect.colspecs,
        {sqltypes.Date: DriverDate, sqltypes.TIMESTAMP: DriverTimestamp},
    )
    _has_replica = False

    def __init__(self, dbapi: ModuleType | None = None, **options: Any) -> None:
        # SQLite's dialect would read the version of the SQLite library from the driver's module. This dialect needs
        # the version of the server, which initialize() asks for.
        super().__init__(**options)
        self.dbapi = dbapi
        self._in_memory: pyrqlite.Connection | None = None

    @classmethod
    def _is_url_file_db(cls, url: URL) -> bool:
        # SQLAlchemy's tests ask every dialect named "sqlite" whether several connections see one database.
        return True

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return QueuePool. Connections are cheap, since they share their sockets."""
        return pool.QueuePool

    @hides_locals
    def create_connect_args(self, url: URL) -> ConnectArgsType:
        """Return the arguments of the driver's `connect`."""
        target, options = connect_arguments(url)
        if options.get("detect_types", 0) & pyrqlite.PARSE_DECLTYPES:
            self.native_datetime = True
        return ([target] if target else [], options)

    @hides_locals
    def connect(self, *arguments: Any, **options: Any) -> DBAPIConnection:
        """Open a connection. A database in memory is kept until the engine is disposed of."""
        if self._in_memory is None and arguments and str(arguments[0]).startswith(MEMORY):
            self._in_memory = pyrqlite.connect(arguments[0], embedded=options.get("embedded"))
            weakref.finalize(self, self._in_memory.close)
        connection = super().connect(*arguments, **options)
        if self.get_driver_connection(connection).options.replica:
            self._has_replica = True
            watch_sessions()
        return connection

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        """Have each checkout begin a unit of work, and `Engine.dispose()` close a database in memory."""
        event.listen(engine, "checkout", _begin_consistency_scope)
        if engine.url.database == MEMORY:
            event.listen(engine, "engine_disposed", _close_memory)

    def _get_server_version_info(self, connection: Connection) -> tuple[int, ...]:
        # Any node can answer a read at level none outside of transactions. So a program can start while the cluster
        # has no leader.
        driver: Any = connection.connection.dbapi_connection
        level = driver.isolation_level
        driver.isolation_level = "AUTOCOMMIT"
        try:
            cursor = driver.cursor(level="none")
            cursor.execute("SELECT sqlite_version()")
            [(text,)] = cursor.fetchall()
            cursor.close()
        finally:
            driver.isolation_level = level
        version = tuple(int(part) for part in text.split("."))
        if version < OLDEST_SQLITE:
            raise exc.InvalidRequestError(
                f"the server has SQLite {text}, which is older than {'.'.join(map(str, OLDEST_SQLITE))}: "
                "this dialect needs a newer rqlite"
            )
        return version

    def retrieve_dbapi_version(self, dbapi: DBAPIModule) -> util.VersionInfo:
        """Return the version of the driver. SQLAlchemy 2.1 calls this."""
        return util.parse_version_string(pyrqlite.__version__)

    def get_isolation_level_values(
        self, dbapi_connection: DBAPIConnection
    ) -> Sequence[IsolationLevel]:
        """Return the possible values of `isolation_level`."""
        return ("SERIALIZABLE", "READ COMMITTED", "AUTOCOMMIT")

    def get_default_isolation_level(self, dbapi_conn: DBAPIConnection) -> IsolationLevel:
        """Return the isolation level that the URL or `connect_args` set."""
        return self.get_isolation_level(dbapi_conn)

    def get_isolation_level(self, dbapi_connection: DBAPIConnection) -> IsolationLevel:
        """Return the isolation level of the connection."""
        level: IsolationLevel = dbapi_connection.isolation_level
        return level

    def set_isolation_level(self, dbapi_connection: DBAPIConnection, level: IsolationLevel) -> None:
        """Set the isolation level of the connection. Nothing is sent."""
        dbapi_connection.isolation_level = level

    def detect_autocommit_setting(self, dbapi_conn: DBAPIConnection) -> bool:
        """Return whether the connection is in autocommit mode."""
        return self.get_isolation_level(dbapi_conn) == "AUTOCOMMIT"

    def do_execute(
        self, cursor: DBAPICursor, statement: str, parameters: Any, context: Any = None
    ) -> None:
        """Run a statement. The steps of Alembic's batch mode wait for the commit."""
        if context is not None:
            connection, element = context.root_connection, None
            if context.isddl or context.isinsert:
                element = context.compiled.statement
            if element is not None and is_step(connection, element):
                with step(connection, element):
                    cursor.execute(statement, parameters)
                return
            mark_migration(connection, element)
        cursor.execute(statement, parameters)

    def do_executemany(
        self, cursor: DBAPICursor, statement: str, parameters: Any, context: Any = None
    ) -> None:
        """Run a statement for each row of parameters."""
        if context is not None:
            mark_migration(context.root_connection, None)
        cursor.executemany(statement, parameters)

    def do_execute_no_params(
        self, cursor: DBAPICursor, statement: str, context: Any = None
    ) -> None:
        """Do the same without parameters."""
        self.do_execute(cursor, statement, (), context)

    def do_commit(self, dbapi_connection: PoolProxiedConnection) -> None:
        """Commit, or roll back after an error: SQLAlchemy then returns the connection to its pool as it is."""
        try:
            dbapi_connection.commit()
        except Exception:  # a signal handler may raise any class
            if not dbapi_connection.closed:
                dbapi_connection.rollback()
            raise

    def do_close(self, dbapi_connection: DBAPIConnection) -> None:
        """Close the connection, without a warning about writes that were not committed, as in other dialects."""
        if not dbapi_connection.closed:
            dbapi_connection.rollback()
        dbapi_connection.close()

    def do_ping(self, dbapi_connection: DBAPIConnection) -> bool:
        """Return True if the cluster answers; raise an error if not."""
        dbapi_connection.ping()
        return True

    def is_disconnect(
        self,
        e: Exception,
        connection: PoolProxiedConnection | DBAPIConnection | None,
        cursor: DBAPICursor | None,
    ) -> bool:
        """Return whether the connection has to be replaced: no node answers, or it is closed, or refused.

        If only a socket is broken, the driver opens another one by itself. A 401 does not tell a missing
        permission from an old password, which `do_connect` or `creator` may replace.
        """
        if isinstance(e, pyrqlite.ProgrammingError):
            return "Cannot operate on a closed database." in str(e)
        lost = (pyrqlite.OutcomeUnknownError, pyrqlite.UnreachableError, pyrqlite.AccessDeniedError)
        return isinstance(e, lost)


class Sqlite3Levels(RqliteDialect):
    """The isolation levels of `sqlite+rqlite://`, whose transactions are those of `sqlite3`; and its REGEXP."""

    @hides_locals
    def connect(self, *arguments: Any, **options: Any) -> DBAPIConnection:
        """Open a connection. An embedded server accepts `PRAGMA foreign_keys = ON`, as in `pyrqlite.sqlite3`."""
        if arguments:
            options = allow_foreign_keys(str(arguments[0]), options)
        return super().connect(*arguments, **options)

    def on_connect(self) -> Callable[[DBAPIConnection], None]:
        """Return what defines REGEXP in Python, as `sqlite://` does."""

        def define(connection: Any) -> None:
            connection.create_function("regexp", 2, _regexp, deterministic=True)

        return define

    def get_isolation_level(self, dbapi_connection: DBAPIConnection) -> IsolationLevel:
        """Return AUTOCOMMIT or SERIALIZABLE, which here is the name of the transactions of `sqlite3`."""
        level = dbapi_connection.isolation_level
        return "AUTOCOMMIT" if level in (None, "AUTOCOMMIT") else "SERIALIZABLE"

    def set_isolation_level(self, dbapi_connection: DBAPIConnection, level: IsolationLevel) -> None:
        """Set the isolation level of the connection."""
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else ""

    def get_isolation_level_values(
        self, dbapi_connection: DBAPIConnection
    ) -> Sequence[IsolationLevel]:
        """Return the names that SQLAlchemy has for SQLite."""
        return ("SERIALIZABLE", "READ UNCOMMITTED", "AUTOCOMMIT")


def _regexp(pattern: str, text: str | None) -> bool | None:
    return None if text is None else re.search(pattern, text) is not None


def _begin_consistency_scope(connection: Any, *_: object) -> None:
    """Have reads from a replica see all commits before this checkout, also if the pool never rolls back."""
    driver = getattr(connection, "driver_connection", connection)
    if not driver.closed:  # else its first use tells the pool
        hooks.begin_consistency_scope(driver)


def _close_memory(engine: Engine) -> None:
    dialect = engine.dialect
    if isinstance(dialect, RqliteDialect) and dialect._in_memory is not None:
        dialect._in_memory.close()
        dialect._in_memory = None


__all__ = ["CURSOR_OPTIONS", "MEMORY", "RqliteDialect", "RqliteExecutionContext"]
