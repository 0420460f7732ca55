"""The blocking connection, `connect`, and `run_transaction`, which retries a transaction after a conflict.

The state is in `_connection_base.py`, and the logic in `_engine`. This module adds blocking I/O, and the lock
that keeps threads from interleaving their statements inside a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from logging import INFO
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, overload

from pyrqlite._cluster.retry_policies import conflict_retry, fail_if_unreachable
from pyrqlite._connection_base import BaseConnection, open_replica
from pyrqlite._database.delivery.retry_guard import Attempts
from pyrqlite._database.reads.query import last_write
from pyrqlite._database.state.database import Database, acquire, release
from pyrqlite._database.state.session import CallOptions, CursorResult, Replica, pending_writes
from pyrqlite._engine.cluster_switch import release_own_locks
from pyrqlite._engine.engine_session import EngineReplica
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
from pyrqlite._runner import run
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite._transport.sans_io import Flow
from pyrqlite.cursor import Cursor
from pyrqlite.errors import Error, ProgrammingError
from pyrqlite.events import listeners
from pyrqlite.options import Options, check_policy, takes_options
from pyrqlite.row import R, RowFactory

if TYPE_CHECKING:
    from typing import Self, Unpack

    import tenacity

    from pyrqlite._cursor_base import StatementOptions
    from pyrqlite.admin import Admin
    from pyrqlite.feed import Feed
    from pyrqlite.replica import ReplicaStatus

__all__ = ["Connection", "connect", "run_transaction"]

T = TypeVar("T")


class Connection(BaseConnection[R]):
    """A connection to a cluster. It is cheap: all connections to one cluster share their sockets.

    As a context manager it commits at the end, or rolls back after an error. It stays open, as in `sqlite3`.

    Threads may share it. In autocommit mode, their statements run at the same time. In a transaction, which they
    then share, they run one after the other; so they do once it has had a TEMP table.
    """

    _cursor_class: ClassVar[type[Cursor]] = Cursor

    if TYPE_CHECKING:

        @overload  # type: ignore[override]  # the base takes the three forms in one signature
        def cursor(
            self, *, row_factory: RowFactory[T], **options: Unpack[StatementOptions]
        ) -> Cursor[T]: ...

        @overload
        def cursor(self, **options: Unpack[StatementOptions]) -> Cursor[R]: ...

        @overload
        def cursor(self, factory: Callable[[Self], T]) -> T: ...

        def cursor(self, *arguments: Any, **options: Any) -> Any: ...

    def _acquire(self) -> Database[Replica]:
        return acquire(self.options, open_replica=open_replica)

    def _set_isolation_level(self, name: str | None) -> None:
        if name is None and self._mode.is_legacy:
            self.commit()  # as `sqlite3` does
        super()._set_isolation_level(name)

    def _run(self, flow: Flow[T]) -> T:
        """Run one of the driver's flows."""
        session = self._session_or_none or self._session
        flow = self._with_recovery(session, flow)
        send = session.cluster.transport.send
        try:
            is_shared = session.is_shared()
            if logger.isEnabledFor(INFO) or listeners:
                with self._logged(), nullcontext() if is_shared else self._lock:
                    return run(flow, send)
            try:
                if is_shared:
                    return run(flow, send)
                with self._lock:
                    return run(flow, send)
            finally:
                if left_records or self._held_records:
                    self._pass_on_records()
        except Error:
            raise
        except BaseException:
            self._record_interruption()
            raise

    def _read_from_replica(
        self, operation: str | Template, parameters: Parameters | None, options: CallOptions
    ) -> CursorResult | None:
        """Answer a query from the replica without the cost of a flow. Return None if it needs `_run`."""
        session = self._session_or_none
        replica: EngineReplica | None = None if session is None else session.database.replica  # type: ignore[assignment]
        if session is None or replica is None or type(operation) is not str or listeners:
            return None
        if session.is_shared():
            return replica.read_now(session, operation, parameters, options)
        with self._lock:
            return replica.read_now(session, operation, parameters, options)

    def execute(
        self, operation: str | Template, parameters: Parameters | None = None, **options: Any
    ) -> Cursor[R]:
        """Run one statement on a new cursor and return that: see `Cursor.execute`."""
        cursor = self._cursor_class(self)
        if options:  # `**` makes a call slow, even with nothing in it
            return cursor.execute(operation, parameters, **options)
        return cursor.execute(operation, parameters)

    def executemany(
        self, operation: str, seq_of_parameters: Iterable[Parameters], **options: Any
    ) -> Cursor[R]:
        """Run one statement for each set of parameters on a new cursor and return that.

        The options and errors are those of `Cursor.executemany`.
        """
        return self._cursor_class(self).executemany(operation, seq_of_parameters, **options)

    def executescript(self, sql_script: str) -> Cursor[R]:
        """Run a script on a new cursor and return that.

        The errors are those of `Cursor.executescript`.
        """
        return self._cursor_class(self).executescript(sql_script)

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, *, deterministic: bool = False
    ) -> None:
        """Define an SQL function for this connection, like `sqlite3.Connection.create_function`.

        The client evaluates the function on rows that it fetches from the cluster. A statement raises
        OperationalError if it needs too many rows, or uses the function in a trigger or an index.

        Args:
            name: The name in SQL. It takes precedence over a built-in function.
            narg: The number of arguments, or -1 for any number.
            func: Takes and returns None, int, float, str or bytes. Pass None to remove the function.
            deterministic: Whether equal arguments always give the same result.
        """
        self._session.client_state().define("scalar", name, narg, func, deterministic)

    def create_aggregate(
        self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None
    ) -> None:
        """Define an aggregate function, as in `sqlite3`. The limits of `create_function` apply.

        Args:
            name: The name in SQL.
            n_arg: The number of arguments, or -1 for any number.
            aggregate_class: A class with `step` and `finalize` methods, or None to remove the function.
        """
        self._session.client_state().define("aggregate", name, n_arg, aggregate_class)

    def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Define an aggregate window function, as in `sqlite3`. The limits of `create_function` apply.

        Args:
            name: The name in SQL.
            num_params: The number of arguments, or -1 for any number.
            aggregate_class: A class with `step`, `inverse`, `value` and `finalize` methods, or None to remove
                the function.
        """
        self._session.client_state().define("window", name, num_params, aggregate_class)

    def create_collation(self, name: str, callback: Callable[[str, str], int] | None, /) -> None:
        """Define a collation, as in `sqlite3`. The limits of `create_function` apply.

        Args:
            name: The name to use after COLLATE.
            callback: Returns a negative integer, zero or a positive integer if the first string sorts before,
                with or after the second. Pass None to remove the collation.
        """
        self._session.client_state().define("collation", name, None, callback)

    def changes(
        self, *, after: str | None = None, tables: Iterable[str] | None = None, follow: bool = True
    ) -> Feed:
        """Return an iterator of the latest state of each changed row, at least once.

        It resumes `after` the position of a change. Without one, it tracks the `tables`, and begins with a reset
        and all rows of each, in their order. With `after="now"` it tracks them, and gives only what changes after
        this call. If `tables` is None, it follows all tracked tables, and begins with the parents of foreign keys.
        At the end it waits for more changes, unless `follow` is False. It reads outside of transactions.

        Raises, at once or in the iteration:

        - PositionLostError: the position cannot be continued without a gap.
        - ProgrammingError: `after` is no position, a table cannot be tracked, or none is tracked.
        - AccessDeniedError: the user lacks `query`, or lacks `execute` and triggers are missing.
        """
        with fork_barrier():
            from pyrqlite.feed import Feed

        return Feed(self, after, tables, follow)

    def commit(self) -> None:
        """Apply the open transaction as if it ran alone, now.

        Raises SerializationError if another client has changed what the transaction has read: nothing is applied
        then, and it has to run again. Raises OutcomeUnknownError if the answer was lost.

        The errors of writes in a pipeline, and IntegrityError for a deferred foreign key, are raised here too.
        A repeated commit fails again. After other errors than a conflict, so do statements until `rollback`.
        """
        self._run(commit_open(self._session))

    def last_write(self) -> int:
        """Return a number for the option `at_least`: with it, reads of any connection see all writes up to now.

        Those of programs that do not use this driver count where a table is tracked.

        Raises OperationalError if the cluster does not answer.
        """
        return self._run(last_write(self._session))

    def ping(self) -> None:
        """Raise OperationalError if the cluster does not respond. A ping opens no transaction."""
        with fail_if_unreachable():
            self._run(ping(self._session, self._defaults))

    def pipeline(self) -> AbstractContextManager[None]:
        """Return a block in which writes wait for the commit: they have no results, and their errors come then.

        Entering it raises ProgrammingError in autocommit mode, unless a transaction is open.
        """
        return pipelining(self._session)

    @property
    def admin(self) -> Admin:
        """The administration of the cluster: nodes, backups, loading."""
        with fork_barrier():
            from pyrqlite.admin import Admin

        return Admin(self)

    @property
    def replica(self) -> ReplicaStatus | None:
        """Whether the local file answers, how old it is, and why not; None without the option `replica`."""
        if not self._has_replica:
            return None
        with fork_barrier():
            from pyrqlite.replica import ReplicaStatus

        return ReplicaStatus(self)

    @property
    def autocommit(self) -> int:
        """Whether each statement is applied at once. Setting it to True commits an open transaction.

        With a level of `sqlite3` it is `sqlite3.LEGACY_TRANSACTION_CONTROL`.
        """
        return self._autocommit()

    @autocommit.setter
    def autocommit(self, value: int) -> None:
        with self._lock:
            if value > 0 and not self._mode.autocommit:
                self.commit()
            self._session.mode = self._mode.with_autocommit(value)

    def lock(self, name: str, *, wait: bool = True) -> bool:
        """Wait until no other transaction has the lock of this name, and keep it until this transaction ends.

        Return True. With `wait=False`, return False instead of waiting; the transaction stays usable.

        If this process dies or freezes, others go on after about three seconds. The commit still detects conflicts.

        Raises ProgrammingError in autocommit mode, unless a transaction is open. Raises OperationalError if the
        wait takes more than `lock_timeout` seconds, and SerializationError if it looks like a deadlock.
        """
        return self._run(lock_name(self._session, name, wait=wait))

    def rollback(self) -> None:
        """Roll back the open transaction, and forget an interrupted write: the next statement does not report it.

        Raises ProgrammingError if the connection is closed.
        """
        with self._logged(), self._lock:
            self._session.interrupted_writes.clear()  # in a pool, the next statement is another user's
            self._session.end_consistency_scope()
            rollback(self._session)
            self._release_locks()

    def _release_locks(self) -> None:
        """Give back the locks of a transaction that was rolled back, so that others go on."""
        run(release_own_locks(self._session), self._session.cluster.transport.send)

    def transaction(self) -> AbstractContextManager[None]:
        """Return a block that commits at its end, or rolls back after an error.

        If the open transaction is implicit and has only read, the block adopts and commits it; the earlier reads
        are validated too. After uncommitted writes, `BEGIN` or `lock()`, or inside another block, the block is a
        savepoint and commits nothing.

        At its end it raises the errors of `commit`.
        """
        return _TransactionBlock(self)

    def close(self) -> None:
        """Close the connection. A second call does nothing.

        It rolls back an open transaction. If that loses writes, it warns with UncommittedWarning.
        Later statements raise ProgrammingError.
        """
        session = self._detach()
        if session is not None:
            with self._logged():
                run(release_own_locks(session), session.cluster.transport.send)
                release(self.options, session.database)

    def __enter__(self) -> Self:
        self._session  # noqa: B018  (raises on a closed connection)
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self.closed:
            return
        if exc_type is None:
            try:
                self.commit()
            except Error:
                self.rollback()
                raise
            except BaseException:
                with self._lock:
                    rollback(self._session)  # without waiting for the server
                raise
        else:
            self.rollback()


calls.add(Connection._run.__code__)


class _TransactionBlock(AbstractContextManager[None]):
    """A transaction block. It is a class, since an interrupt in the code of contextlib could hide the commit."""

    _savepoint: str | None

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._session = connection._session

    def __enter__(self) -> None:
        with self._connection._lock:
            self._savepoint = open_block(self._session)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_type is None:
            self._connection._run(close_block(self._session, self._savepoint))
        else:
            with self._connection._logged(), self._connection._lock:
                abandon_block(self._session, self._savepoint)
                self._connection._release_locks()


@takes_options(Options)
def connect(options: Options[R]) -> Connection[R]:
    """Open a connection. Nothing is sent before it is needed.

    Raises InterfaceError if an option is not valid.
    """
    return Connection(options)


def run_transaction(
    connection: Connection,
    function: Callable[[Connection], T],
    retry: tenacity.Retrying | None = None,
) -> T:
    """Run `function(connection)` as a transaction, commit it, and return what it returned.

    After a SerializationError it runs again, as `retry` says; so the function must do nothing but work on the
    connection. A conflict is retried even if the function catches it or wraps it in another exception. Any other
    error rolls back and is raised. If the connection is in a transaction already, it raises ProgrammingError.

    If any connection of the driver has committed a write inside the function, the function does not run again.
    """
    attempts = Attempts()
    policy = attempts.limit(policy_of(connection, retry))

    def attempt() -> T:
        with attempts.attempt(), connection.transaction():
            return function(connection)

    pending_writes.set(())
    try:
        return policy(attempt)
    except Exception:
        raise
    except BaseException:  # it may have come after the commit, in the code of the policy
        connection._record_interruption()
        raise


def policy_of(connection: BaseConnection, retry: tenacity.Retrying | None) -> tenacity.Retrying:
    """Return how often to run a transaction on this connection; ProgrammingError if one is open."""
    if not isinstance(connection, BaseConnection):
        raise TypeError(
            f"run_transaction needs a pyrqlite connection, not {type(connection).__name__}. "
            "With SQLAlchemy, write sqlalchemy_rqlite.run_transaction(engine, function), or "
            "sqlalchemy_rqlite.aio.run_transaction for asyncio. With Django, use @django_rqlite.retry_on_conflict"
        )
    check_policy("retry", retry)
    if connection.in_transaction:
        raise ProgrammingError(
            "run_transaction begins a transaction of its own: commit or roll back the open one first"
        )
    return retry or conflict_retry()
