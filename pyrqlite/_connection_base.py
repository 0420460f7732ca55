"""What the blocking and the asyncio connection share: options, session, modes, and recovery from interruptions.

Nothing here does I/O. Work for the server is a flow: a generator of requests, which `Connection` or
`AsyncConnection` runs.

| rule                                                  | without it                                      |
|-------------------------------------------------------|-------------------------------------------------|
| the call after an interrupted write finds its outcome | a program might repeat a write that was applied |
| a forked child gives up the writes of its parent      | both processes could commit them                |
| dropping uncommitted writes gives a warning           | a forgotten `commit()` would go unnoticed       |
"""

from __future__ import annotations

import atexit
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from logging import LogRecord
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from pyrqlite import errors
from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._cursor_base import BaseCursor, StatementOptions
from pyrqlite._database.delivery.exactly_once import IdempotentWrite
from pyrqlite._database.state.database import Database
from pyrqlite._database.state.lock_queue import current_caller
from pyrqlite._database.state.session import (
    ConnectionState,
    Replica,
    call_options,
    pending_writes,
)
from pyrqlite._database.state.transaction_mode import SQLITE3, Mode
from pyrqlite._engine.cluster_switch import on_one_cluster
from pyrqlite._engine.engine_session import ClientObjects, EngineReplica, EngineSession
from pyrqlite._engine.transaction_control import finalize_interrupted_contexts, migrating
from pyrqlite._fork_safety import fork_barrier, lock_owners, with_lock
from pyrqlite._instrumentation import observed
from pyrqlite._lease_renewal import start_lease_renewal
from pyrqlite._logging import LoggedCall, in_listener, is_in_handler
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    InterfaceError,
    OutcomeUnknownError,
    ProgrammingError,
    UncommittedWarning,
    warn,
)
from pyrqlite.events import listeners
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL, Options, resolve
from pyrqlite.row import R, RowFactory

T = TypeVar("T")


def _invalidate_orphans(session: EngineSession) -> Flow[None]:
    """Keep the interrupted writes of tasks and threads that have ended from being applied after later calls."""
    for caller, writes in session.interrupted_writes.copy().items():
        if caller.is_alive() if isinstance(caller, threading.Thread) else not caller.done():
            continue
        session.interrupted_writes.pop(caller, None)  # else each concurrent call would do the same
        try:
            for key, timeout in writes:
                if key is not None and key.is_applied is None:
                    with suppress(OutcomeUnknownError):  # it is not the outcome of this call
                        yield from IdempotentWrite(session, timeout, is_lost=True).invalidate(key)
        except BaseException:
            session.interrupted_writes[caller] = writes
            raise
        session.database.record_write(None)


def resolve_interrupted_writes(session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Find out whether the interrupted writes of this task or thread were applied, then run `flow`.

    Raises OutcomeUnknownError instead of running `flow` if one was applied, or if that cannot be found out. It is
    raised once: the next call runs. A write with an idempotency key that was not applied never will be.
    """
    yield from _invalidate_orphans(session)
    writes = session.interrupted_writes.pop(current_caller(), ())
    pending_writes.set(writes)
    applied = 0
    for key, timeout in writes:
        if key is None:
            raise OutcomeUnknownError(
                "a write was interrupted before its answer came: it may have been applied, or may still be. "
                "This statement was not run: look whether the write took effect before you repeat it."
            )
        if key.is_applied is None:
            write = IdempotentWrite(session, timeout, is_lost=True)
            key.is_applied = (yield from write.invalidate(key)) is not None
        applied += key.is_applied
    if not applied:
        return (yield from flow)
    session.database.record_write(None)
    error = OutcomeUnknownError(
        "a write was interrupted before its answer came, and was applied: do not repeat it. "
        "This statement was not run."
    )
    error.applied = True
    raise error


if TYPE_CHECKING:
    from typing import Self, Unpack

_MAX_HELD_RECORDS = 1000


def open_replica(options: Options, capabilities: Capabilities) -> EngineReplica:
    """Return the replica that these options ask for. Raises InterfaceError if its path has another file."""
    with fork_barrier():
        from pyrqlite._replica import FileReplica

    return FileReplica.open(options, capabilities)


def _open_client() -> ClientObjects:
    with fork_barrier():
        from pyrqlite._client_objects import Client

    return Client()


class BaseConnection(Generic[R]):
    """The state of a connection."""

    _cursor_class: ClassVar[type[BaseCursor]]
    _lock: Any
    # None after close(), and if __init__ has failed.
    _session_or_none: EngineSession | None = None
    _is_dropped = False
    # The module of PEP 249 that it belongs to.
    _interface = "pyrqlite"

    #: Makes a value from the bytes of each text in a result, as in `sqlite3`. With `str`, they must be UTF-8.
    text_factory: Callable[[bytes], Any] = str

    # PEP 249's optional extension: the errors as attributes.
    Warning = errors.Warning
    Error = errors.Error
    InterfaceError = errors.InterfaceError
    DatabaseError = errors.DatabaseError
    DataError = errors.DataError
    OperationalError = errors.OperationalError
    IntegrityError = errors.IntegrityError
    InternalError = errors.InternalError
    ProgrammingError = errors.ProgrammingError
    NotSupportedError = errors.NotSupportedError

    def __init__(self, options: Options[R]) -> None:
        # Pools such as DBUtils take the first module with a `connect`, from this one upwards, for the driver.
        self.__module__ = self._interface
        #: The arguments of `connect`, as read-only attributes.
        self.options = resolve(options)
        #: The `(class, exception)` pairs of PEP 249's optional `messages` extension.
        self.messages: list[tuple[type[BaseException], BaseException]] = []
        #: The row factory for new cursors, or None for the default rows.
        self.row_factory: RowFactory[R] | None = options.row_factory
        # How statements are sent unless a cursor or a call says otherwise.
        self._defaults = call_options(self.options)
        # The mode while there is no session.
        self._saved_mode = Mode.of(self.options.isolation_level, self.options.autocommit)
        self._held_records: deque[LogRecord] = deque(maxlen=_MAX_HELD_RECORDS)
        self._session_or_none = self._new_session()
        self._has_replica = self._session_or_none.database.replica is not None
        with_lock(self, BaseConnection._leave_writes_to_parent)

    def _new_session(self) -> EngineSession:
        with fork_barrier():  # it may import a transport
            database = self._acquire()
        reference = weakref.ref(self)
        return EngineSession(
            database,
            database.cluster,
            self.options,
            ConnectionState(),
            self._saved_mode,
            is_alive=lambda: (connection := reference()) is not None and connection._is_usable(),
            start_lease_renewal=start_lease_renewal,
            open_client=_open_client,
        )

    def _use_sqlite3_interface(self) -> None:
        """Have foreign keys off, ATTACH, and the functions, the `lastrowid` and the type codes of `sqlite3`."""
        self._session.compatibility = SQLITE3
        self._session.state.foreign_keys = False
        self._session.client_state()

    def _is_usable(self) -> bool:
        """Return whether the program can still call this connection."""
        return True

    def _acquire(self) -> Database[Replica]:
        """Return the database, with a transport to its nodes."""
        raise NotImplementedError

    @property
    def closed(self) -> bool:
        """Whether close() was called."""
        return self._session_or_none is None

    def migration(self, *, check_foreign_keys: bool = False) -> AbstractContextManager[None]:
        """Return a `pipeline` block in which tables can be rebuilt while other clients write to them.

        Only the commit runs an INSERT ... SELECT of the block, unless a later statement uses its rows. DROP TABLE
        leaves the rows of other tables alone. If that needs foreign keys off, that holds for the transaction.
        Then, or with `check_foreign_keys`, the commit raises IntegrityError if any row violates a foreign key.

        If the rest of the transaction reads a whole table, or uses the rows of one that it alters, all other
        writers wait until its end. After their `lock_timeout` they raise OperationalError.

        With the levels of `sqlite3` an empty block begins no transaction. It counts if the next statement does.

        The block itself sends nothing, so it is a plain `with` in asyncio too.
        """
        return migrating(self._session, checks_keys=check_foreign_keys)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open: begun, or with statements that wait for a commit."""
        return self._transaction is not None and self._transaction.is_open

    @property
    def _transaction(self) -> Transaction | None:
        return None if self._session_or_none is None else self._session_or_none.transaction

    @property
    def _mode(self) -> Mode:
        return self._saved_mode if self._session_or_none is None else self._session_or_none.mode

    @property
    def isolation_level(self) -> str | None:
        """SERIALIZABLE, READ COMMITTED or AUTOCOMMIT; or a level of `sqlite3`, which chooses its transactions.

        It can be set between transactions.

        Setting it raises ProgrammingError in a transaction, and InterfaceError for an unknown level.
        """
        return self._mode.isolation_level

    @isolation_level.setter
    def isolation_level(self, name: str | None) -> None:
        self._set_isolation_level(name)

    def _set_isolation_level(self, name: str | None) -> None:
        mode = Mode.of(name)
        if self.in_transaction and not (mode.is_legacy and self._mode.is_legacy):
            raise ProgrammingError("commit or roll back before another isolation level is set")
        self._session.mode = mode
        if not self.in_transaction and self._transaction is not None:
            self._transaction.discard()

    def _autocommit(self) -> int:
        return LEGACY_TRANSACTION_CONTROL if self._mode.is_legacy else self._mode.autocommit

    def cursor(
        self,
        factory: Callable[[Self], Any] | None = None,
        row_factory: RowFactory[Any] | None = None,
        **options: Unpack[StatementOptions],
    ) -> Any:
        """Return a new cursor; `row_factory` and `options` replace those of the connection for its statements.

        `factory` is called with the connection and makes cursors of another class.

        Raises ProgrammingError if the connection is closed, and InterfaceError if the value of an option is not
        valid.
        """
        if self._session_or_none is None:
            self._session  # noqa: B018  (it raises, but a connection of version 2 opens again)
        if factory is not None:
            return factory(self)
        cursor = self._cursor_class(self, self._defaults.replace(**options) if options else None)
        if row_factory is not None:
            cursor.row_factory = row_factory
        return cursor

    def _with_recovery(self, session: EngineSession, flow: Flow[T]) -> Flow[T]:
        """Wrap the flow of a call in what every call needs.

        That is: finding the outcome of interrupted writes, staying on one cluster, the `deadline`, and the
        report to the listeners of `pyrqlite.events`.
        """
        if pending_writes.get():
            pending_writes.set(())
        if session.interrupted_writes:
            flow = resolve_interrupted_writes(session, flow)
        if session.cluster.names is not None:
            flow = on_one_cluster(session, flow)
        deadline = session.options.deadline
        if deadline is not None:
            flow = with_deadline(flow, deadline)
        is_observed = listeners and not (in_listener.get() or is_in_handler())
        return observed(flow, session.cluster.nodes) if is_observed else flow

    def _logged(self) -> LoggedCall:
        """Return the block around a call that holds back the driver's log records."""
        return LoggedCall(self._held_records, self._may_report)

    def _pass_on_records(self) -> None:
        """Give the held log records to the handlers, after a call that ran without `_logged`."""
        with self._logged():
            pass

    def _may_report(self) -> bool:
        """Return whether a log handler could write now, without joining a transaction or waiting for it."""
        transaction = self._transaction
        return transaction is None or (transaction.has_only_read and not transaction.lock.is_taken)

    def _record_interruption(self) -> None:
        """Have the next call find out whether the writes of this one, which was interrupted, were applied."""
        finalize_interrupted_contexts()
        writes = pending_writes.get()
        if writes and self._session_or_none is not None:
            self._session_or_none.interrupted_writes[current_caller()] = writes
            self._session_or_none.database.expire_schema()  # it may have been DDL
            self._session_or_none.database.record_write(None)

    @property
    def _session(self) -> EngineSession:
        """What the engine needs of this connection; ProgrammingError if it is closed."""
        if self._session_or_none is None:
            raise ProgrammingError("Cannot operate on a closed database.")
        return self._session_or_none

    def _detach(self) -> EngineSession | None:
        """Close the connection, and return its session; None if it was closed before."""
        session, self._session_or_none = self._session_or_none, None
        if session is None:
            return None
        self._saved_mode = session.mode
        if (transaction := session.transaction) is not None:
            transaction.discard()
        if session.client is not None:
            session.client.close()
        if transaction is not None:
            self._warn_of_loss(transaction, "was closed")
        return session

    def __del__(self) -> None:
        if self._session_or_none is not None:
            self._warn_if_dropped()

    def _warn_if_dropped(self) -> None:
        """Warn once if the program drops the connection, or ends, before the commit of its writes."""
        was_dropped, self._is_dropped = self._is_dropped, True
        if not was_dropped and (transaction := self._transaction) is not None:
            self._warn_of_loss(transaction, "was dropped")

    def _warn_of_loss(self, transaction: Transaction, how: str) -> None:
        count = len(transaction.log.writes)
        if count and transaction.error is None:
            warn(
                f"a connection {how}, and {count} writes that were not committed are lost: "
                "call commit() or rollback(), or connect with autocommit=True",
                UncommittedWarning,
            )

    def _leave_writes_to_parent(self) -> None:
        """After a fork, give up the writes, TEMP objects and attached files of the parent."""
        if (transaction := self._transaction) is not None:
            transaction.leave_to_parent()
        if self._session_or_none is not None and self._session_or_none.client is not None:
            self._session_or_none.client.leave_to_parent()

    def __repr__(self) -> str:
        """Return the class, the nodes and the state. A URL may have a password, so it is not shown."""
        options = self.options
        where = options.target if options.is_embedded else ",".join(map(str, options.nodes()))
        state = "closed" if self.closed else "in transaction" if self.in_transaction else "idle"
        return f"<{type(self).__name__} {where} [{state}] at {id(self):#x}>"

    def __getstate__(self) -> None:
        raise InterfaceError("a connection cannot be pickled: open one in each process")


class _AfterExit:
    """Warns for the connections that are left when the program ends. Python does not free them all."""

    def __del__(self) -> None:
        for owner in lock_owners():
            if isinstance(owner, BaseConnection):
                owner._warn_if_dropped()


# Python frees the argument after all functions of `atexit`, which may still commit.
atexit.register(id, _AfterExit())
