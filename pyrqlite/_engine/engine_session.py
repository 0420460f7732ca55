"""Hold what a connection has open: its transaction, its streams and its client-only objects.

rqlite keeps no state for a client between requests, so the driver must decide which transaction a statement
belongs to, and when one begins implicitly. `EngineSession.for_statement` does that. The base class `Session` has
none of this state, so that `_database` need not import the packages above it. Streams and client-only objects
are known here only by their protocols.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol
from weakref import ref

from pyrqlite._database.prepare import Rows
from pyrqlite._database.state.session import CallOptions, CursorResult, Session
from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.log.statement_log import TransactionReplica
from pyrqlite._transaction.transaction import COMMITTING, ENDED, IDLE, REFUSED, Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, OperationalError


class OpenStream(Protocol):
    """A stream that reads in pages, so that a write of its connection could change its remaining rows."""

    def may_see(self, rw_sets: ReadWriteSets | None) -> bool:
        """Return whether a later page may show what a statement writes; None stands for any."""

    def store(self) -> Flow[None]:
        """Move all further rows to a file."""

    def fail(self, error: Error) -> None:
        """Raise this error in place of further rows."""


# Runs a statement that needs nothing of the client.
Server = Callable[["EngineSession", Statement, Rows, CallOptions], Flow[CursorResult]]
FunctionKind = Literal["scalar", "aggregate", "window", "collation"]


class ClientObjects(Protocol):
    """The TEMP objects, attached files and Python functions of one connection."""

    @property
    def is_empty(self) -> bool: ...
    @property
    def has_tables(self) -> bool: ...
    def execute(
        self,
        session: EngineSession,
        statement: Statement,
        rows: Rows,
        options: CallOptions,
        server: Server,
    ) -> Flow[CursorResult]: ...
    def may_need(
        self, session: EngineSession, statement: Statement, options: CallOptions
    ) -> Flow[bool]: ...
    def define(
        self,
        kind: FunctionKind,
        name: str,
        count: int | None,
        callback: Any,
        deterministic: bool = False,
    ) -> None: ...
    def leave_to_parent(self) -> None: ...
    def rollback(self) -> None: ...
    def close(self) -> None: ...


class EngineReplica(TransactionReplica, Protocol):
    """All that the core asks of a replica, a copy of the database in a local file. Each replica is one."""

    def read_now(
        self, session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
    ) -> CursorResult | None:
        """Return the rows of a query at once, without a flow; None if it has to take the usual way."""


@dataclass(slots=True)
class EngineSession(Session):
    """A session that decides which transaction a statement belongs to."""

    streams: set[ref[OpenStream]] = field(default_factory=set)
    client: ClientObjects | None = None
    open_client: Callable[[], ClientObjects] | None = None
    _transaction: Transaction | None = None

    def client_state(self) -> ClientObjects:
        """Return the client-only objects, and create them on first use. Most connections never need them."""
        if self.client is None:
            assert self.open_client is not None
            self.client = self.open_client()
        return self.client

    def may_need_client(self, statement: Statement, options: CallOptions) -> Flow[bool]:
        """Return whether a statement has to run by itself, and not in a script or as the pages of a stream."""
        if self.client is None or statement.is_temporary:
            return statement.is_temporary
        return (yield from self.client.may_need(self, statement, options))

    @property
    def transaction(self) -> Transaction | None:
        """The transaction that takes statements, or waits for a rollback; None between transactions."""
        transaction = self._transaction
        if transaction is None or transaction.takes_statements:
            return transaction
        if (status := transaction.status) is ENDED:
            if not transaction.is_cleaned_up:
                transaction.discard()
            self._transaction = None
        return None if status is ENDED or status is COMMITTING else transaction

    @property
    def is_committing(self) -> bool:
        """Whether a commit is in progress, possibly in another task."""
        return self._transaction is not None and self._transaction.status is COMMITTING

    def is_shared(self) -> bool:
        """Return whether the statements of several threads or tasks may run at the same time.

        Not with client-only objects: a statement that uses them may begin a transaction, and the statements of
        other threads would become part of it.
        """
        if not self.mode.autocommit or self.client is not None:
            return False
        return self._transaction is None or self.transaction is None

    def begin(self, *, ends_with_release: bool = False, is_block: bool = False) -> Transaction:
        """Begin an explicit transaction.

        It replaces an implicit transaction that has only read. Raises OperationalError if any other is open.
        `ends_with_release` is for one that SAVEPOINT begins, `is_block` for one that a `with` block ends.
        """
        self.drop_refused()
        if (old := self.transaction) is not None:
            if old.is_explicit or old.log.writes or old.log.savepoints:
                raise OperationalError("cannot start a transaction within a transaction")
            old.check_usable()
            old.discard()
        self.begin_consistency_scope()
        self._transaction = Transaction(
            self,
            self.mode.isolation,
            is_explicit=True,
            ends_with_release=ends_with_release,
            is_block=is_block,
        )
        return self._transaction

    def for_statement(self, *, writes: bool = True) -> Transaction | None:
        """Return the transaction of the next statement, and begin one if the mode says so.

        `writes` says whether the statement writes rows. Returns None if it is applied at once.
        """
        mode, transaction = self.mode, self._transaction
        if transaction is not None and not transaction.takes_statements:
            transaction = self.drop_refused()
        if (
            mode.locking_policy.begins_at_first_write
            and transaction is not None
            and transaction.status is IDLE
        ):
            transaction = transaction.resume(writes=writes)
        if (
            transaction is None
            and not mode.autocommit
            and (writes or not mode.locking_policy.begins_at_first_write)
        ):
            transaction = Transaction(
                self, mode.isolation, is_explicit=mode.locking_policy.begins_at_first_write
            )
            self._transaction = transaction
            if self.database.replica is not None:
                self.begin_consistency_scope()
        return transaction

    def ask_for_snapshot(self) -> None:
        """Have the implicit transaction of the next query, if there is one, keep one snapshot of the replica."""
        if not self.mode.locking_policy.begins_at_first_write and (
            transaction := self.for_statement()
        ):
            transaction.read_policy.ask_for_snapshot()

    def drop_refused(self) -> Transaction | None:
        """Discard the transaction if its commit was refused, and return the one that is still open, or None.

        As with PostgreSQL, a program need not roll back after a refused commit.
        """
        transaction = self.transaction
        if transaction is not None and transaction.status is REFUSED:
            transaction.discard()
            return None
        return transaction
