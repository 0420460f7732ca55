"""BEGIN, COMMIT, ROLLBACK and savepoints, as methods or as SQL; none of them is ever sent to the server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeVar

from pyrqlite._engine.session import Outcome, Session
from pyrqlite._engine.transaction.commit import commit
from pyrqlite._engine.transaction.lock_queue import WHOLE_DATABASE, named_lock
from pyrqlite._engine.transaction.locks import abandon_locks, lock, release_locks
from pyrqlite._engine.transaction.transaction import Log
from pyrqlite._plan.regions import Region
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.io import Flow
from pyrqlite.errors import (
    Error,
    InvalidStatementError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)
from pyrqlite.events import note_commit

T = TypeVar("T")


def control(session: Session, statement: Statement) -> Flow[Outcome]:
    """Run a statement of transaction control."""
    is_active = session.transaction is not None or session.mode.is_always_open
    match statement.tree:
        case tree.Begin(behavior="DEFERRED"):
            begin(session)
        case tree.Begin():
            yield from _begin_immediate(session)
        case tree.Commit() if not is_active:
            raise OperationalError("cannot commit - no transaction is active")
        case tree.Commit():
            yield from commit_open(session)
        case tree.Rollback(savepoint=tree.Name(text=name)):
            rollback_to(session, name)
        case tree.Rollback() if not is_active:
            raise OperationalError("cannot rollback - no transaction is active")
        case tree.Rollback():
            rollback(session)
            yield from release_locks(session)
        case tree.Savepoint(name=tree.Name(text=name)):
            savepoint(session, name)
        case tree.Release(name=tree.Name(text=name)):
            yield from release(session, name)
        case tree.Unknown(reason=reason):
            # If the server took it, it would begin or end a transaction of all its clients.
            raise InvalidStatementError(reason)
    return Outcome()


def _begin_immediate(session: Session) -> Flow[None]:
    log = begin(session)
    try:
        yield from lock(session, log, frozenset({WHOLE_DATABASE}))
    except BaseException:
        session.drop()  # a program that waits for the lock repeats BEGIN
        raise


def begin(session: Session) -> Log:
    """Open a transaction, in place of one that has only read. Raises OperationalError if another one is open."""
    log = session.transaction
    if log is not None:
        if log.explicit or log.writes or log.marks:
            raise OperationalError("cannot start a transaction within a transaction")
        abandon_locks(session, log)
    session.transaction = Log(session.mode.isolation, explicit=True)
    return session.transaction


def commit_open(session: Session) -> Flow[None]:
    """Commit the open transaction, if there is one.

    It has ended afterwards, even if that fails. A program for `sqlite3` may then repeat only the commit, which must
    not look like a success. So there a rollback has to follow.
    """
    log, session.transaction = session.transaction, None
    if log is None:
        return
    if session.pipelines:
        session.transaction = log
        raise NotSupportedError("commit after the pipeline block, not inside of it")
    session.has_ended_transaction = True
    try:
        yield from finish(session, log, commit(session, log))
    except Error as error:
        if session.mode.like_sqlite3:
            session.transaction, log.failed = log, error
        raise


def finish(session: Session, log: Log, flow: Flow[T]) -> Flow[T]:
    """Run `flow`, which commits a transaction, and note a conflict for the next one."""
    try:
        result = yield from flow
    except SerializationError as error:
        log.conflicts = max(log.conflicts, 1)
        _note_conflict(session, error)
        abandon_locks(session, log)
        yield from release_locks(session)
        raise
    except BaseException:
        abandon_locks(session, log)
        raise
    finally:
        note_commit(log.conflicts)
    session.has_conflicted = False
    return result


def rollback(session: Session) -> None:
    """Drop the open transaction, if there is one."""
    if session.transaction is not None:
        if isinstance(session.transaction.failed, SerializationError):
            _note_conflict(session, session.transaction.failed)
        abandon_locks(session, session.transaction)
    session.drop()
    session.has_ended_transaction = True


def _note_conflict(session: Session, error: SerializationError) -> None:
    """Let the next transaction read at the leader, and lock what this one had a conflict about."""
    session.has_conflicted = True
    # Not the names of whole tables: clients that use other rows need not wait.
    session.contended_names = frozenset(
        name for name in error.names if not Region(name).is_unspecified_rows
    )
    session.database.row_keys.clear()


def open_block(session: Session) -> str | None:
    """Begin a transaction and return None; or, if one is open, set a savepoint and return its name."""
    log = session.transaction
    if log is None or not log.is_open:
        begin(session)
        return None
    name = f"_pyrqlite_{len(log.marks)}"
    savepoint(session, name)
    return name


def close_block(session: Session, name: str | None) -> Flow[None]:
    """End a block: commit its transaction, or release its savepoint."""
    return commit_open(session) if name is None else release(session, name)


def abandon_block(session: Session, name: str | None) -> None:
    """End a block after an error: undo what it has done."""
    log = session.transaction
    if name is None:
        rollback(session)
    elif log is not None and log.has_mark(name):
        log.rollback_to(name)
        log.release(name)


def lock_name(session: Session, name: str) -> Flow[None]:
    """Wait for a lock of this name in the open transaction, or in a new one."""
    log = session.open_log()
    if log is None:
        raise ProgrammingError("a lock ends with its transaction: begin one first")
    log.explicit = True
    yield from lock(session, log, named_lock(name))


@contextmanager
def pipelining(session: Session) -> Iterator[None]:
    """Return a context in which writes are only noted, not sent."""
    if session.open_log() is None:
        raise ProgrammingError("a pipeline is a part of a transaction: begin one first")
    session.pipelines += 1
    try:
        yield
    finally:
        session.pipelines -= 1


def savepoint(session: Session, name: str) -> None:
    """Set a savepoint; outside of a transaction it opens one, as in SQLite."""
    if session.transaction is None:
        session.transaction = Log(
            session.mode.isolation,
            explicit=True,
            outermost=None if session.mode.is_always_open else name,
        )
    session.transaction.savepoint(name)


def release(session: Session, name: str) -> Flow[None]:
    """Forget a savepoint. If it has opened the transaction, commit that."""
    log = _log_of(session, name)
    log.release(name)
    if log.outermost is not None and not log.marks:
        yield from commit_open(session)


def rollback_to(session: Session, name: str) -> None:
    """Undo what was done after a savepoint."""
    _log_of(session, name).rollback_to(name)


def _log_of(session: Session, name: str) -> Log:
    if session.transaction is None:
        raise InvalidStatementError(f"no such savepoint: {name}")
    return session.transaction
