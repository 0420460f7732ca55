"""What a connection does without a server: its state, its transaction, and what an interrupted call leaves.

The methods that talk to the server are generators. `Connection` and `AsyncConnection` run them.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from pyrqlite import errors
from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._cursor_base import BaseCursor, StatementOptions
from pyrqlite._engine.database import Database
from pyrqlite._engine.interrupted_writes import resolve_interrupted_writes
from pyrqlite._engine.session import (
    ConnectionState,
    Outcome,
    Session,
    Work,
    call_options,
    pending_writes,
)
from pyrqlite._engine.transaction.locks import abandon_locks
from pyrqlite._engine.transaction.transaction import Isolation, Log
from pyrqlite._forks import with_lock
from pyrqlite._observer import observed
from pyrqlite._transport.io import Flow
from pyrqlite._watch import end_watches
from pyrqlite.errors import (
    InterfaceError,
    OperationalError,
    ProgrammingError,
    UncommittedWarning,
    warn,
)
from pyrqlite.events import listeners
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL, SQLITE3_LEVELS, Options, resolve
from pyrqlite.row import R, RowFactory

if TYPE_CHECKING:
    from typing import Self, Unpack

T = TypeVar("T")


class BaseConnection(Generic[R]):
    """The state of a connection."""

    _cursor_class: ClassVar[type[BaseCursor]]
    _lock: Any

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
        self.options = resolve(options)
        self.messages: list[tuple[type[BaseException], BaseException]] = []
        self.row_factory: RowFactory[R] | None = options.row_factory
        # How statements are sent unless a cursor or a call says otherwise.
        self.defaults = call_options(self.options)
        self._work = _work(self.options)
        self._session: Session | None = self._new_session()
        with_lock(self, BaseConnection._leave_writes_to_parent)

    def _new_session(self) -> Session:
        database = self._acquire()
        return Session(database, database.cluster, self.options, ConnectionState(), self._work)

    def _acquire(self) -> Database:
        """Return the database, with a transport to its nodes."""
        raise NotImplementedError

    @property
    def closed(self) -> bool:
        """Whether close() was called."""
        return self._session is None

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open: begun, or with statements that wait for a commit."""
        return self._work.log is not None and self._work.log.is_open

    @property
    def isolation_level(self) -> str | None:
        """SERIALIZABLE, READ COMMITTED or AUTOCOMMIT; or a level of `sqlite3`, which chooses its transactions.

        It can be set between transactions.
        """
        if self._work.like_sqlite3:
            return self._work.level
        return "AUTOCOMMIT" if self._work.autocommit else self._work.isolation.value

    @isolation_level.setter
    def isolation_level(self, name: str | None) -> None:
        self._set_isolation_level(name)

    def _set_isolation_level(self, name: str | None) -> None:
        work = _work(dataclasses.replace(self.options, isolation_level=name, autocommit=False))
        if self.in_transaction and not (work.like_sqlite3 and self._work.like_sqlite3):
            raise ProgrammingError("commit or roll back before another isolation level is set")
        self._work.autocommit, self._work.isolation = work.autocommit, work.isolation
        self._work.like_sqlite3, self._work.level = work.like_sqlite3, work.level
        if not self.in_transaction:
            self._work.drop()

    def _autocommit(self) -> int:
        work = self._work
        return LEGACY_TRANSACTION_CONTROL if work.like_sqlite3 else work.autocommit

    def cursor(
        self,
        factory: Callable[[Self], Any] | None = None,
        row_factory: RowFactory[Any] | None = None,
        **options: Unpack[StatementOptions],
    ) -> Any:
        """Return a new cursor; `row_factory` and `options` replace those of the connection for its statements.

        `factory` is called with the connection and makes cursors of another class.
        """
        self.session  # noqa: B018  (raises on a closed connection)
        if factory is not None:
            return factory(self)
        cursor = self._cursor_class(self, self.defaults.replace(**options) if options else None)
        if row_factory is not None:
            cursor.row_factory = row_factory
        return cursor

    def _rows_of(self, outcome: Outcome) -> list[Any]:
        """Return the rows of an outcome as a cursor returns them."""
        cursor = self._cursor_class(self)
        cursor._set_result(outcome)
        return cursor.fetchall()

    def _with_recovery(self, session: Session, flow: Flow[T]) -> Flow[T]:
        """Return `flow` with what comes before and after it.

        If a write was interrupted before, its outcome is found out first. The flow ends with the deadline.
        """
        pending_writes.set(())
        if session.work.interrupted_writes:
            flow = resolve_interrupted_writes(session, flow)
        deadline = session.options.deadline
        if deadline is not None:
            flow = with_deadline(flow, deadline)
        return observed(flow) if listeners else flow

    def _note_interruption(self) -> None:
        """Have the next call find out whether the writes of this one, which was interrupted, were applied."""
        writes = pending_writes.get()
        if writes and self._session is not None:
            self._work.interrupted_writes = list(
                dict.fromkeys((*self._work.interrupted_writes, *writes))
            )
            self._session.database.expire_schema()  # it may have been DDL
            self._session.database.note_write(None)

    @property
    def session(self) -> Session:
        """What the engine needs of this connection; ProgrammingError if it is closed."""
        if self._session is None:
            raise ProgrammingError("Cannot operate on a closed database.")
        return self._session

    def _detach(self) -> Session | None:
        """Close the connection, and return its session; None if it was closed before."""
        session, self._session = self._session, None
        if session is None:
            return None
        end_watches(session)
        if self._work.log is not None:
            self._warn_of_loss(self._work.log)
            abandon_locks(session, self._work.log)
        self._work.drop()
        return session

    def _warn_of_loss(self, log: Log) -> None:
        if log.writes and not self._work.ended and log.failed is None:
            warn(
                f"a connection was closed, and {len(log.writes)} writes that were not committed are lost: "
                "call commit(), or connect with autocommit=True",
                UncommittedWarning,
            )

    def _leave_writes_to_parent(self) -> None:
        """Prevent that a forked process commits what its parent commits too."""
        log = self._work.log
        if log is not None and log.writes:
            log.failed = OperationalError(
                "this transaction was open at the fork, and belongs to the parent process; this process has "
                "applied nothing. Open a connection after the fork"
            )

    def __getstate__(self) -> None:
        raise InterfaceError("a connection cannot be pickled: open one in each process")


def _work(options: Options) -> Work:
    is_legacy = options.autocommit == LEGACY_TRANSACTION_CONTROL
    name = options.isolation_level
    if name is not None:
        name = name.upper().replace("_", " ")
        if is_legacy and name == "SERIALIZABLE":  # the default of another mode
            name = ""
    if name is None or name in SQLITE3_LEVELS:
        work = Work(False, Isolation.SERIALIZABLE, level=name)
        work.set_autocommit(options.autocommit or LEGACY_TRANSACTION_CONTROL)
        return work
    if name == "AUTOCOMMIT":
        return Work(True, Isolation.SERIALIZABLE)
    try:
        return Work(bool(options.autocommit), Isolation(name))
    except ValueError:
        raise InterfaceError(
            f"isolation_level {options.isolation_level!r} is not one of SERIALIZABLE, READ COMMITTED, AUTOCOMMIT, "
            "nor of sqlite3: None, '', DEFERRED, IMMEDIATE, EXCLUSIVE"
        ) from None
