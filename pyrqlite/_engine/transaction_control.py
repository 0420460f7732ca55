"""Begin and end transactions: for SQL such as BEGIN and SAVEPOINT, and for a connection's methods and blocks.

None of these statements is sent. All clients share the server's connection, so a BEGIN there would take in the
writes of other programs. Each acts on the connection's own `Transaction` instead, with SQLite's error messages.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from traceback import walk_tb

from pyrqlite._database.leases import release_locks
from pyrqlite._database.state.session import CursorResult
from pyrqlite._database.system_tables.lock_tickets import WHOLE_DATABASE
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    InvalidStatementError,
    OperationalError,
    ProgrammingError,
)


def control(session: EngineSession, statement: Statement) -> Flow[CursorResult]:
    """Run a statement of transaction control."""
    if session.mode.locking_policy.begins_at_first_write:
        session.for_statement(writes=False)  # discards an empty transaction left by `migrating`
    is_active = session.transaction is not None or session.mode.is_always_open
    match statement.tree:
        case tree.Begin(behavior="DEFERRED"):
            session.begin()
        case tree.Begin():
            yield from _begin_immediate(session)
        case tree.Commit() if not is_active:
            raise OperationalError("cannot commit - no transaction is active")
        case tree.Commit():
            yield from commit_open(session)
        case tree.Rollback(savepoint=tree.Name(text=name)):
            _owner_of(session, name).rollback_to(name)
        case tree.Rollback() if not is_active:
            raise OperationalError("cannot rollback - no transaction is active")
        case tree.Rollback():
            rollback(session)
            yield from release_locks(session)
        case tree.Savepoint(name=tree.Name(text=name)):
            _savepoint(session, name)
        case tree.Release(name=tree.Name(text=name)):
            yield from _owner_of(session, name).release(name)
        case tree.Unknown(reason=reason):
            # If the server took it, it would begin or end a transaction of all its clients.
            raise InvalidStatementError(reason)
    return CursorResult()


def _begin_immediate(session: EngineSession) -> Flow[None]:
    """Begin a transaction and wait for the lock of the whole database: BEGIN IMMEDIATE or EXCLUSIVE."""
    transaction = session.begin()
    try:
        yield from transaction.lock.acquire(WHOLE_DATABASE)
    except BaseException:
        transaction.discard()  # a program that waits for the lock repeats BEGIN
        raise


def commit_open(session: EngineSession) -> Flow[None]:
    """Commit the open transaction, if there is one."""
    if session.transaction is not None:
        yield from session.transaction.commit()


def rollback(session: EngineSession) -> None:
    """Roll back the open transaction, if there is one, and clean up after an interrupt.

    A signal handler can raise inside any cleanup code. So this also releases the locks and undoes the client-side
    writes that no transaction owns any more.
    """
    finalize_interrupted_contexts()
    if session.transaction is not None:
        session.transaction.rollback()
    if not session.is_committing:
        session.database.locks.leave_orphans(session.is_alive)
        if session.client is not None:
            session.client.rollback()


def finalize_interrupted_contexts() -> None:
    """Run the cleanup of a `@contextmanager` if the current exception struck inside contextlib's own code.

    The traceback keeps such a generator suspended. Its cleanup would run whenever the application drops the
    exception, possibly in the middle of a later transaction.
    """
    for frame, _ in walk_tb(sys.exc_info()[2]):
        if frame.f_code.co_qualname.startswith("_GeneratorContextManager."):
            with suppress(RuntimeError):  # the frame is still running, so it does the cleanup
                frame.clear()


def open_block(session: EngineSession) -> str | None:
    """Open a `transaction()` block. Return its savepoint's name, or None if the block owns the transaction."""
    transaction = session.transaction
    if transaction is None or not transaction.is_open:
        session.begin(is_block=True)
        return None
    if transaction.has_only_read:
        transaction.become_block()
        return None
    name = f"_pyrqlite_{len(transaction.log.savepoints)}"
    _savepoint(session, name)
    return name


def close_block(session: EngineSession, name: str | None) -> Flow[None]:
    """End a block: commit its transaction, or release its savepoint."""
    if name is None:
        try:
            yield from commit_open(session)
        except BaseException:
            rollback(session)  # nobody can repeat the end of a block
            raise
    else:
        yield from _owner_of(session, name).release(name)


def abandon_block(session: EngineSession, name: str | None) -> None:
    """End a block after an error: undo what it has done."""
    transaction = session.transaction
    if name is None:
        rollback(session)
    elif transaction is not None and transaction.log.has_savepoint(name):
        transaction.rollback_to(name)
        transaction.log.release(name)


def lock_name(session: EngineSession, name: str, *, wait: bool = True) -> Flow[bool]:
    """Take a lock of this name in the open transaction, or in a new one. Return whether it is held."""
    transaction = session.for_statement()
    if transaction is None:
        raise ProgrammingError("a lock ends with its transaction: begin one first")
    return (yield from transaction.lock_name(name, wait=wait))


@contextmanager
def pipelining(session: EngineSession) -> Iterator[None]:
    """Return a context in which writes have no results, and are deferred until the commit."""
    if session.for_statement() is None:
        raise ProgrammingError("a pipeline is a part of a transaction: begin one first")
    session.pipelines += 1
    try:
        yield
    finally:
        session.pipelines -= 1


@contextmanager
def migrating(session: EngineSession, *, checks_keys: bool) -> Iterator[None]:
    """Return a pipeline in which tables can be rebuilt."""
    was_open = session.transaction is not None and session.transaction.is_open
    with pipelining(session):
        transaction = session.transaction
        assert transaction is not None
        transaction.begin_migration()
        if checks_keys:
            transaction.log.check_keys_at_commit()
        before, session.is_migrating = session.is_migrating, True
        try:
            yield
        finally:
            session.is_migrating = before
    if session.mode.locking_policy.begins_at_first_write and not (
        was_open or transaction.lock.is_taken
    ):
        transaction.postpone()


def _savepoint(session: EngineSession, name: str) -> None:
    """Set a savepoint. Outside of a transaction it begins one, as in SQLite."""
    session.drop_refused()
    transaction = session.transaction or session.begin(
        ends_with_release=not session.mode.is_always_open
    )
    transaction.check_usable()
    transaction.savepoint(name)


def _owner_of(session: EngineSession, savepoint: str) -> Transaction:
    """Return the open transaction. Without one, raise SQLite's error for an unknown savepoint."""
    if session.transaction is None:
        raise InvalidStatementError(f"no such savepoint: {savepoint}")
    return session.transaction
