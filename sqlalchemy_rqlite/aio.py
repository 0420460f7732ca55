"""The asyncio dialect: `create_async_engine("rqlite+aiopyrqlite://host:4001/")`.

SQLAlchemy runs its blocking code in greenlets. The adapted classes let such code call the driver's coroutines: the
greenlet waits, and the event loop goes on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, TypeVar, overload

import tenacity
from sqlalchemy import pool
from sqlalchemy.engine import AdaptedConnection
from sqlalchemy.ext.asyncio import (
    AsyncConnection,
    AsyncEngine,
    AsyncSession,
    async_sessionmaker,
)
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet  # SQLAlchemy 2.0 exports it only there

import pyrqlite
from pyrqlite import aio, hooks
from pyrqlite.aio.connection import call_with_retry
from pyrqlite.errors import hides_locals
from sqlalchemy_rqlite.base import RqliteDialect, Sqlite3Levels
from sqlalchemy_rqlite.pool import AnyLoopPool
from sqlalchemy_rqlite.retry import conflict_policy, new_attempts, recording_commit
from sqlalchemy_rqlite.urls import IGNORED_SQLITE3_OPTIONS

if TYPE_CHECKING:
    from sqlalchemy import URL
    from sqlalchemy.engine.interfaces import DBAPIConnection

S = TypeVar("S", bound=AsyncSession)
T = TypeVar("T")


class AdaptedCursor(aio.AsyncCursor):
    """The driver's asyncio cursor, with blocking methods for greenlets."""

    # SQLAlchemy also calls these outside a greenlet, so they cannot go through `await_only`.
    fetchone: Any = pyrqlite.Cursor.fetchone
    fetchmany: Any = pyrqlite.Cursor.fetchmany
    fetchall: Any = pyrqlite.Cursor.fetchall
    scroll: Any = pyrqlite.Cursor.scroll
    close: Any = pyrqlite.Cursor.close

    def execute(self, operation: str, parameters: Any = None) -> AdaptedCursor:  # type: ignore[override]
        """Run one statement, and return this cursor."""
        return await_only(super().execute(operation, parameters))

    def executemany(self, operation: str, seq_of_parameters: Any) -> AdaptedCursor:  # type: ignore[override]
        """Run one statement for each set of parameters, and return this cursor."""
        return await_only(super().executemany(operation, seq_of_parameters))

    def _wait_for_batch(self, batches: Any) -> None:
        await_only(asyncio.sleep(0))  # a batch from a file waits for nothing
        while batches.needs_page:
            await_only(hooks.fetch_page(self._connection, batches))

    async def _async_soft_close(self) -> None:
        """Keep the rows for SQLAlchemy: they are in memory, so there is nothing to close."""


class AdaptedRqliteConnection(AdaptedConnection):
    """The driver's asyncio connection, with blocking methods for greenlets."""

    __slots__ = ()
    _connection: Any

    def __init__(self, connection: aio.AsyncConnection) -> None:
        self._connection = connection

    def cursor(self, **options: Any) -> AdaptedCursor:
        """Return a new cursor. The options are those of the driver's `cursor()`."""
        connection: aio.AsyncConnection = self._connection
        return hooks.create_cursor(connection, AdaptedCursor, **options)

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        closed: bool = self._connection.closed
        return closed

    @property
    def isolation_level(self) -> str:
        """The isolation level of the driver. It can be set between transactions."""
        level: str = self._connection.isolation_level
        return level

    @isolation_level.setter
    def isolation_level(self, name: str) -> None:
        self._connection.isolation_level = name

    def commit(self) -> None:
        """Commit the open transaction."""
        await_only(self._connection.commit())

    def rollback(self) -> None:
        """Roll back the open transaction."""
        if in_greenlet():
            await_only(self._connection.rollback())
        else:
            self._connection.forget_transaction()

    def create_function(self, *arguments: Any, **options: Any) -> None:
        """Define an SQL function: see `pyrqlite.Connection.create_function`."""
        await_only(self._connection.create_function(*arguments, **options))

    def create_aggregate(self, *arguments: Any, **options: Any) -> None:
        """Define an aggregate function: see `pyrqlite.Connection.create_aggregate`."""
        await_only(self._connection.create_aggregate(*arguments, **options))

    def create_window_function(self, *arguments: Any, **options: Any) -> None:
        """Define an aggregate window function: see `pyrqlite.Connection.create_window_function`."""
        await_only(self._connection.create_window_function(*arguments, **options))

    def create_collation(self, *arguments: Any, **options: Any) -> None:
        """Define a collation: see `pyrqlite.Connection.create_collation`."""
        await_only(self._connection.create_collation(*arguments, **options))

    def ping(self) -> None:
        """Raise an error if the cluster does not answer."""
        await_only(self._connection.ping())

    def close(self) -> None:
        """Close the connection."""
        await_only(self._connection.close())

    def terminate(self) -> None:
        """Close a connection that the pool has given up.

        SQLAlchemy calls this during a cancellation too, and from the garbage collector, which cannot wait.
        """
        connection: aio.AsyncConnection = self._connection
        if connection.closed:
            return
        connection.forget_transaction()
        if in_greenlet():
            await_only(asyncio.shield(connection.close()))
        else:
            hooks.close_soon(connection)


class AdaptedModule:
    """The driver's module, with a blocking `connect` for greenlets."""

    def __getattr__(self, name: str) -> Any:
        return getattr(pyrqlite, name)

    def connect(self, *arguments: Any, **options: Any) -> AdaptedRqliteConnection:
        """Open a connection. If `async_creator_fn` is given, it opens the connection."""
        create = options.pop("async_creator_fn", None) or aio.connect
        return AdaptedRqliteConnection(await_only(_awaited(create(*arguments, **options))))


async def _awaited(awaitable: Any) -> Any:
    return await awaitable


class RqliteDialect_aiopyrqlite(RqliteDialect):
    """The dialect over `pyrqlite.aio.connect`."""

    driver = "aiopyrqlite"
    supports_statement_cache = True
    is_async = True
    has_terminate = True

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the driver's module, adapted for SQLAlchemy."""
        return AdaptedModule()

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return the class of the connection pool."""
        return AnyLoopPool

    def get_driver_connection(self, connection: DBAPIConnection) -> Any:
        """Return the driver's own connection."""
        return connection.driver_connection

    def do_terminate(self, dbapi_connection: DBAPIConnection) -> None:
        """Close a connection that the pool has given up."""
        dbapi_connection.terminate()


class RqliteDialect_aiosqlite3(Sqlite3Levels, RqliteDialect_aiopyrqlite):
    """The dialect of `sqlite+rqlite://` for asyncio: for programs that were written for `sqlite+aiosqlite://`."""

    supports_statement_cache = True

    @hides_locals
    def connect(self, *arguments: Any, **options: Any) -> DBAPIConnection:
        """Open a connection with the defaults of `pyrqlite.sqlite3.connect`, and with its `timeout`."""
        for without_effect in IGNORED_SQLITE3_OPTIONS:
            options.pop(without_effect, None)
        timeout = options.pop("timeout", 5.0)
        defaults = {"isolation_level": "", "lock_timeout": timeout}
        connection = super().connect(*arguments, **{**defaults, **options})
        hooks.use_sqlite3_interface(connection.driver_connection)
        return connection


dialect = RqliteDialect_aiopyrqlite


@overload
async def run_transaction(
    bind: AsyncEngine | AsyncConnection,
    function: Callable[[AsyncConnection], Awaitable[T]],
    retry: tenacity.Retrying | None = None,
) -> T: ...
@overload
async def run_transaction(
    bind: async_sessionmaker[S] | S,
    function: Callable[[S], Awaitable[T]],
    retry: tenacity.Retrying | None = None,
) -> T: ...
async def run_transaction(
    bind: Any,
    function: Callable[[Any], Awaitable[T]],
    retry: tenacity.Retrying | None = None,
) -> T:
    """Await `function(connection)` or `function(session)` as a transaction, and return its result.

    After a conflict it runs again, as `sqlalchemy_rqlite.run_transaction` describes.
    """
    attempts = new_attempts()

    async def attempt() -> T:
        with attempts.attempt(), ExitStack() as committing:
            async with bind.begin() as begun:
                makes = isinstance(bind, (AsyncEngine, async_sessionmaker))
                argument = begun if makes else bind
                result = await function(argument)
                committing.enter_context(recording_commit(argument, attempts))
                return result

    return await call_with_retry(attempts.limit(conflict_policy(retry)), attempt)
