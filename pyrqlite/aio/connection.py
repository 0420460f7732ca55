"""The asyncio connection, `connect`, and `run_transaction`, which retries a transaction after a conflict.

The state is in `_connection_base.py`, and the logic in `_engine`. This module adds the I/O of the running loop.
It refuses a second task while one runs a statement of a transaction: their steps would interleave.
`_blocks.py` decides which tasks may join a transaction block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from logging import INFO
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from pyrqlite._cluster.retry_policies import Retries, fail_if_unreachable
from pyrqlite._connection_base import BaseConnection, open_replica
from pyrqlite._database.delivery.retry_guard import Attempts
from pyrqlite._database.reads.query import last_write
from pyrqlite._database.state.database import Database, acquire, check_same_server, release
from pyrqlite._database.state.session import CallOptions, CursorResult, Replica
from pyrqlite._engine.cluster_switch import release_own_locks
from pyrqlite._engine.engine_session import EngineReplica, EngineSession
from pyrqlite._engine.execute import ping
from pyrqlite._engine.transaction_control import (
    abandon_block,
    close_block,
    commit_open,
    lock_name,
    open_block,
    pipelining,
    rollback,
)
from pyrqlite._fork_safety import fork_barrier
from pyrqlite._logging import calls, left_records, logger
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite._transport.sans_io import Flow
from pyrqlite.aio import _transports
from pyrqlite.aio._blocks import OpenBlocks, other_task_error
from pyrqlite.aio._runner import run
from pyrqlite.aio.cursor import AsyncCursor, Executing
from pyrqlite.connection import policy_of
from pyrqlite.errors import Error, ProgrammingError
from pyrqlite.events import listeners
from pyrqlite.options import Options, takes_options
from pyrqlite.row import R, RowFactory

if TYPE_CHECKING:
    from typing import Self, Unpack

    import tenacity

    from pyrqlite._cursor_base import StatementOptions
    from pyrqlite.aio.admin import AsyncAdmin
    from pyrqlite.aio.feed import AsyncFeed
    from pyrqlite.aio.replica import AsyncReplicaStatus

__all__ = ["AsyncConnection", "connect", "run_transaction"]

T = TypeVar("T")


class AsyncConnection(BaseConnection[R]):
    """A connection to a cluster, for any event loop. It is cheap: the connections of one loop to one cluster share
    their sockets.

    In autocommit mode, tasks may share it. A transaction or a TEMP table belongs to one task: if a second task uses
    the connection at the same time, or during another task's `transaction` block, it gets a ProgrammingError.

    `async with connection` commits at the end, or rolls back after an error. The connection stays open.

    If a write or a commit is cancelled after it was sent, the driver finds out whether it was applied. If so, the
    same task's next statement raises OutcomeUnknownError, once, and does not run. With `exactly_once=False`
    it raises that in both cases. After `rollback` it is not raised.
    """

    _cursor_class = AsyncCursor

    if TYPE_CHECKING:

        @overload  # type: ignore[override]  # the base takes the three forms in one signature
        def cursor(
            self, *, row_factory: RowFactory[T], **options: Unpack[StatementOptions]
        ) -> AsyncCursor[T]: ...

        @overload
        def cursor(self, **options: Unpack[StatementOptions]) -> AsyncCursor[R]: ...

        @overload
        def cursor(self, factory: Callable[[Self], T]) -> T: ...

        def cursor(self, *arguments: Any, **options: Any) -> Any: ...

    def __init__(self, options: Options[R]) -> None:
        # The loop that has used it last, and the one that has opened it, whose transport it holds.
        self._loop = self._first_loop = asyncio.get_running_loop()
        # The flows that are running, and those of them that are part of a transaction.
        self._running: set[Flow[Any]] = set()
        self._alone: set[Flow[Any]] = set()
        self._blocks = OpenBlocks()
        super().__init__(options)

    def _acquire(self) -> Database[Replica]:
        database: Database[Replica] = acquire(
            self.options, open_replica=open_replica, for_loop=True
        )
        try:
            self._transport = _transports.acquire(self.options, database.cluster)
        except BaseException:
            release(self.options, database)
            raise
        check_same_server(self.options, database, self._transport)
        return database

    def _is_usable(self) -> bool:
        return not self._loop.is_closed()

    async def _run(self, flow: Flow[T], is_logged: bool = False) -> T:
        """Run one of the driver's flows."""
        if (logger.isEnabledFor(INFO) or listeners) and not is_logged:
            with self._logged():
                return await self._run(flow, True)
        session = self._session_or_none or self._session
        flow = self._with_recovery(session, flow)
        alone = not session.is_shared()
        # The other task may be in another thread. Each enters before it looks, so both cannot miss each other.
        try:
            if alone:
                self._alone.add(flow)
            self._running.add(flow)
            if self._blocks:
                self._blocks.check()
            if self._alone and len(self._running) > 1:
                raise other_task_error()
            return await self._run_in_loop(session, flow)
        except Error:
            raise
        except BaseException:
            self._record_interruption()
            raise
        finally:
            self._running.discard(flow)
            if alone:
                self._alone.discard(flow)
            if (left_records or self._held_records) and not is_logged:
                self._pass_on_records()

    def _run_in_loop(self, session: EngineSession, flow: Flow[T]) -> Awaitable[T]:
        """Run a flow with the sockets of the running loop."""
        self._loop = loop = asyncio.get_running_loop()
        if loop is self._first_loop or self.options.is_embedded:
            return run(flow, self._transport.send)
        return self._run_borrowed(session, flow)

    async def _run_borrowed(self, session: EngineSession, flow: Flow[T]) -> T:
        with _transports.borrowed(session.cluster) as transport:
            return await run(flow, transport.send)

    def _read_from_replica(
        self, operation: str | Template, parameters: Parameters | None, options: CallOptions
    ) -> CursorResult | None:
        """Answer a query from the replica without the cost of a flow. Return None if it needs `_run`."""
        session = self._session_or_none
        replica: EngineReplica | None = None if session is None else session.database.replica  # type: ignore[assignment]
        if session is None or replica is None or type(operation) is not str or listeners:
            return None
        # `_run` knows what to do about another task, and about another loop.
        if self._running or self._loop is not asyncio.get_running_loop():
            return None
        if self._blocks:
            self._blocks.check()
        return replica.read_now(session, operation, parameters, options)

    def execute(
        self, operation: str | Template, parameters: Parameters | None = None, **options: Any
    ) -> Executing[R]:
        """Run one statement on a new cursor and return the cursor.

        Write `cursor = await connection.execute(...)`, or `async with connection.execute(...) as cursor`, which
        closes the cursor at its end. See `AsyncCursor.execute` for the arguments and errors.
        """
        return Executing(AsyncCursor(self).execute(operation, parameters, **options))

    def executemany(
        self, operation: str, seq_of_parameters: Iterable[Parameters], **options: Any
    ) -> Executing[R]:
        """Run one statement for each set of parameters on a new cursor and return that.

        The options and errors are those of `AsyncCursor.executemany`.
        """
        return Executing(AsyncCursor(self).executemany(operation, seq_of_parameters, **options))

    def executescript(self, sql_script: str) -> Executing[R]:
        """Run a script on a new cursor and return that.

        The errors are those of `AsyncCursor.executescript`.
        """
        return Executing(AsyncCursor(self).executescript(sql_script))

    async def create_function(
        self,
        name: str,
        num_params: int,
        func: Callable[..., Any] | None,
        deterministic: bool = False,
    ) -> None:
        """Define an SQL function, with aiosqlite's signature: see `pyrqlite.Connection.create_function`.

        `func` is a plain function, not a coroutine function. Afterwards only one task at a time may use the
        connection, even in autocommit mode.
        """
        self._session.client_state().define("scalar", name, num_params, func, deterministic)

    async def create_aggregate(
        self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None
    ) -> None:
        """Define an aggregate function: see `pyrqlite.Connection.create_aggregate`."""
        self._session.client_state().define("aggregate", name, n_arg, aggregate_class)

    async def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Define an aggregate window function: see `pyrqlite.Connection.create_window_function`."""
        self._session.client_state().define("window", name, num_params, aggregate_class)

    async def create_collation(
        self, name: str, callback: Callable[[str, str], int] | None, /
    ) -> None:
        """Define a collation: see `pyrqlite.Connection.create_collation`."""
        self._session.client_state().define("collation", name, None, callback)

    def changes(
        self, *, after: str | None = None, tables: Iterable[str] | None = None, follow: bool = True
    ) -> AsyncFeed:
        """Return an iterator of the latest state of each changed row, at least once, for `async for`.

        The arguments and errors are those of `Connection.changes`. `after="now"` means the moment at which
        `async with` enters the feed, or else that of its first read.
        """
        with fork_barrier():
            from pyrqlite.aio.feed import AsyncFeed

        return AsyncFeed(self, self._run_in_loop, after, tables, follow)

    async def commit(self) -> None:
        """Apply the open transaction as if it ran alone, now.

        Raises SerializationError if another client has changed what the transaction has read: nothing is applied
        then, and it has to run again. Raises OutcomeUnknownError if the answer was lost.

        The errors of writes in a pipeline, and IntegrityError for a deferred foreign key, are raised here too.
        A repeated commit fails again. After other errors than a conflict, so do statements until `rollback`.
        """
        await self._run(commit_open(self._session))

    async def last_write(self) -> int:
        """Return a number for the option `at_least`: with it, reads of any connection see all writes up to now.

        Those of programs that do not use this driver count where a table is tracked.

        Raises OperationalError if the cluster does not answer.
        """
        return await self._run(last_write(self._session))

    async def ping(self) -> None:
        """Raise OperationalError if the cluster does not respond. A ping opens no transaction."""
        with fail_if_unreachable():
            await self._run(ping(self._session, self._defaults))

    async def lock(self, name: str, *, wait: bool = True) -> bool:
        """Wait until no other transaction has the lock of this name, and keep it until this transaction ends.

        Return True. With `wait=False`, return False instead of waiting; the transaction stays usable.

        If this process dies or freezes, others go on after about three seconds. The commit still detects conflicts.

        Raises ProgrammingError in autocommit mode, unless a transaction is open. Raises OperationalError if the
        wait takes more than `lock_timeout` seconds, and SerializationError if it looks like a deadlock.
        """
        return await self._run(lock_name(self._session, name, wait=wait))

    async def rollback(self) -> None:
        """Roll back the open transaction, and forget a cancelled write: the next statement does not report it.

        Raises ProgrammingError if the connection is closed, or another task has a `transaction` block open.
        """
        if self._blocks:
            self._blocks.check()
        self._session.interrupted_writes.clear()  # in a pool, the next statement is another user's
        self._session.end_consistency_scope()
        rollback(self._session)
        await self._release_locks()

    def forget_transaction(self) -> None:
        """Roll back without waiting. If other clients wait for its locks, they go on a little later."""
        rollback(self._session)

    async def _release_locks(self) -> None:
        """Give back the locks of a transaction that was rolled back, so that others go on."""
        with self._logged():
            await self._run_in_loop(self._session, release_own_locks(self._session))

    @property
    def admin(self) -> AsyncAdmin:
        """The administration of the cluster: nodes, backups, loading."""
        with fork_barrier():
            from pyrqlite.aio.admin import AsyncAdmin

        return AsyncAdmin(self)

    @property
    def replica(self) -> AsyncReplicaStatus | None:
        """Whether the local file answers, how old it is, and why not; None without the option `replica`."""
        if not self._has_replica:
            return None
        with fork_barrier():
            from pyrqlite.aio.replica import AsyncReplicaStatus

        return AsyncReplicaStatus(self)

    @property
    def autocommit(self) -> int:
        """Whether each statement is applied at once. To set it, end an open transaction first."""
        return self._autocommit()

    @autocommit.setter
    def autocommit(self, value: int) -> None:
        self._blocks.check()
        if value > 0 and self.in_transaction:
            raise ProgrammingError(
                "a transaction is open: await set_autocommit(True), which commits it"
            )
        self._session.mode = self._mode.with_autocommit(value)
        if value > 0 and self._transaction is not None:
            self._transaction.discard()

    async def set_autocommit(self, value: int) -> None:
        """Set whether each statement is applied at once. True commits an open transaction.

        Raises the errors of `commit`.
        """
        self._blocks.check()
        if value > 0 and not self._mode.autocommit:
            await self.commit()
        self._session.mode = self._mode.with_autocommit(value)

    def transaction(self) -> AbstractAsyncContextManager[None]:
        """Return a block that commits at its end, or rolls back after an error.

        If the open transaction is implicit and has only read, the block adopts and commits it; the earlier reads
        are validated too. After uncommitted writes, `BEGIN` or `lock()`, or inside another block, the block is a
        savepoint and commits nothing.

        The block belongs to the task that enters it, and to tasks created inside it. Other tasks that use the
        connection get a ProgrammingError. Entering raises that error while another task runs a statement.

        At its end it raises the errors of `commit`.
        """
        return _AsyncTransactionBlock(self)

    def pipeline(self) -> AbstractAsyncContextManager[None]:
        """Return a block in which writes wait for the commit: they have no results, and their errors come then.

        Entering it raises ProgrammingError in autocommit mode, unless a transaction is open.
        """
        self._blocks.check()
        return _Awaited(pipelining(self._session))

    async def close(self) -> None:
        """Close the connection. A second call does nothing.

        It rolls back an open transaction. If that loses writes, it warns with UncommittedWarning.
        Later statements raise ProgrammingError.
        """
        session = self._detach()
        if session is None:
            return
        with self._logged():
            await self._run_in_loop(session, release_own_locks(session))
        await _transports.release(
            self._first_loop,
            session.cluster,
            self._transport,
            lambda: release(self.options, session.database),
        )

    async def __aenter__(self) -> Self:
        self._session  # noqa: B018  (raises on a closed connection)
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if self.closed:
            return
        if exc_type is None:
            try:
                await self.commit()
            except Error:
                await self.rollback()
                raise
            except BaseException:
                if not self.closed:  # another task may have closed it meanwhile
                    self.forget_transaction()
                raise
        elif self._blocks.admit_current_task():  # a refusal would hide the application's error
            await self.rollback()


calls.add(AsyncConnection._run.__code__)


# The context managers below are classes, not asynchronous generators: a loop that ends closes all generators at
# once, and the outer ones first.
class _AsyncTransactionBlock(AbstractAsyncContextManager[None]):
    """A transaction block."""

    _savepoint: str | None

    def __init__(self, connection: AsyncConnection) -> None:
        self._connection = connection
        self._session = connection._session

    async def __aenter__(self) -> None:
        blocks = self._connection._blocks
        self._block = blocks.open()
        try:
            blocks.check()
            if self._connection._running:  # a statement in progress could end up inside the block
                raise other_task_error()
            self._savepoint = open_block(self._session)
        except BaseException:
            blocks.close(self._block)
            raise

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        self._block.join()  # any task may end it, as when the loop finalizes a generator
        committed = False
        try:
            if exc_type is None:
                await self._connection._run(close_block(self._session, self._savepoint))
                committed = True
        finally:
            self._connection._blocks.close(self._block)
            if not (committed or self._block.is_orphaned):
                abandon_block(self._session, self._savepoint)
        if exc_type is not None and not issubclass(exc_type, asyncio.CancelledError):
            await self._connection._release_locks()


class _Awaited(AbstractAsyncContextManager[None]):
    """A blocking context manager for `async with`; it does not wait."""

    def __init__(self, context: AbstractContextManager[None]) -> None:
        self._context = context

    async def __aenter__(self) -> None:
        self._context.__enter__()

    async def __aexit__(self, *exc_info: Any) -> None:
        self._context.__exit__(*exc_info)


class Connecting(Generic[R]):
    """A connection that is not open yet: `await` returns it, `async with` also closes it."""

    def __init__(self, options: Options[R]) -> None:
        self._options = options
        self._connection: AsyncConnection[R] | None = None

    def __await__(self) -> Generator[Any, Any, AsyncConnection[R]]:
        return self._open().__await__()

    async def _open(self) -> AsyncConnection[R]:
        return AsyncConnection(self._options)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(
                f"the connection is not open yet, and has no {name!r}: write `connection = await connect(...)`, or "
                "`async with connect(...) as connection`"
            )

    async def __aenter__(self) -> AsyncConnection[R]:
        if self._connection is not None:
            raise ProgrammingError("this connection is open already: call connect() again")
        self._connection = await self._open()
        return self._connection

    async def __aexit__(self, *exc_info: Any) -> None:
        connection, self._connection = self._connection, None
        assert connection is not None
        try:
            await connection.__aexit__(*exc_info)
        finally:
            await connection.close()


@takes_options(Options)
def connect(options: Options[R]) -> Connecting[R]:
    """Open a connection. Nothing is sent before it is needed.

    Write `await connect(...)`, or `async with connect(...) as connection`, which closes it at its end.

    Raises InterfaceError if an option is not valid.
    """
    return Connecting(options)


async def run_transaction(
    connection: AsyncConnection,
    function: Callable[[AsyncConnection], Awaitable[T]],
    retry: tenacity.Retrying | None = None,
) -> T:
    """Await `function(connection)` as a transaction, commit it, and return what it returned.

    After a SerializationError it runs again, as `retry` says: see `pyrqlite.run_transaction`.
    """
    attempts = Attempts()

    async def attempt() -> T:
        with attempts.attempt():
            async with connection.transaction():
                return await function(connection)

    return await call_with_retry(attempts.limit(policy_of(connection, retry)), attempt)


async def call_with_retry(policy: tenacity.Retrying, attempt: Callable[[], Awaitable[T]]) -> T:
    """Await `attempt()`, again after each error that `policy` repeats, and return its result."""
    retries = Retries(policy)
    while True:
        for delay in retries.next():  # raises the last error if no attempt is left
            await asyncio.sleep(delay.seconds)
        try:
            return await attempt()
        except Exception as error:
            retries.failed(error)
