"""BEGIN, COMMIT, ROLLBACK and savepoints, as methods or as SQL; none of them is ever sent to the server."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar

from pyrqlite._engine.session import Outcome, Session
from pyrqlite._engine.transaction.commit import commit
from pyrqlite._engine.transaction.lock_queue import WHOLE_DATABASE, named_lock
from pyrqlite._engine.transaction.locks import abandon_locks, lock, release_locks
from pyrqlite._engine.transaction.transaction import Log
from pyrqlite._sql.identifiers import is_name
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.tokens import Token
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
    verb, words = statement.verb, list(statement.tokens[1:])
    if verb == "SAVEPOINT":
        savepoint(session, _name(statement, words))
        return Outcome()
    if verb == "RELEASE":
        _skip(words, "SAVEPOINT")
        yield from release(session, _name(statement, words))
        return Outcome()
    locks = verb == "BEGIN" and _skip(words, "IMMEDIATE", "EXCLUSIVE")
    if verb == "BEGIN" and not locks:
        _skip(words, "DEFERRED")
    if _skip(words, "TRANSACTION") and words and words[0].keyword != "TO" and is_name(words[0]):
        del words[0]  # SQLite allows a name here, and ignores it
    if verb == "ROLLBACK" and _skip(words, "TO"):
        _skip(words, "SAVEPOINT")
        rollback_to(session, _name(statement, words))
        return Outcome()
    if words:
        raise InvalidStatementError(f'near "{words[0].text}": syntax error')
    if verb == "BEGIN":
        log = begin(session)
        if locks:
            try:
                yield from lock(session, log, frozenset({WHOLE_DATABASE}))
            except BaseException:
                session.work.drop()  # a program that waits for the lock repeats BEGIN
                raise
    elif session.work.log is None and not session.work.is_always_open:
        done = "rollback" if verb == "ROLLBACK" else "commit"
        raise OperationalError(f"cannot {done} - no transaction is active")
    elif verb == "ROLLBACK":
        rollback(session)
        yield from release_locks(session)
    else:
        yield from commit_open(session)
    return Outcome()


def _skip(words: list[Token], *keywords: str) -> bool:
    """Remove the first word if it is one of these, and return whether it was."""
    found = bool(words) and words[0].keyword in keywords
    if found:
        del words[0]
    return found


def _name(statement: Statement, words: Sequence[Token]) -> str:
    if len(words) != 1 or not (is_name(words[0]) or words[0].text.startswith("'")):
        raise InvalidStatementError(f"{statement.verb} needs one name: {statement.text!r}")
    return words[0].name


def begin(session: Session) -> Log:
    """Open a transaction, in place of one that has only read. Raises OperationalError if another one is open."""
    log = session.work.log
    if log is not None:
        if log.explicit or log.writes or log.marks:
            raise OperationalError("cannot start a transaction within a transaction")
        abandon_locks(session, log)
    session.work.log = Log(session.work.isolation, explicit=True)
    return session.work.log


def commit_open(session: Session) -> Flow[None]:
    """Commit the open transaction, if there is one.

    It has ended afterwards, even if that fails. A program for `sqlite3` may then repeat only the commit, which must
    not look like a success. So there a rollback has to follow.
    """
    work = session.work
    log, work.log = work.log, None
    if log is None:
        return
    if work.pipelines:
        work.log = log
        raise NotSupportedError("commit after the pipeline block, not inside of it")
    work.ended = True
    try:
        yield from finish(session, log, commit(session, log))
    except Error as error:
        if work.like_sqlite3:
            work.log, log.failed = log, error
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
    session.work.has_conflicted = False
    return result


def rollback(session: Session) -> None:
    """Drop the open transaction, if there is one."""
    work = session.work
    if work.log is not None:
        if isinstance(work.log.failed, SerializationError):
            _note_conflict(session, work.log.failed)
        abandon_locks(session, work.log)
    work.drop()
    work.ended = True


def _note_conflict(session: Session, error: SerializationError) -> None:
    """Let the next transaction read at the leader, and lock what this one had a conflict about."""
    session.work.has_conflicted = True
    # Not the names of whole tables: clients that use other rows need not wait.
    session.work.contended_names = frozenset(name for name in error.names if name[-1:] != "!")
    session.database.row_keys.clear()


def open_block(session: Session) -> str | None:
    """Begin a transaction and return None; or, if one is open, set a savepoint and return its name."""
    log = session.work.log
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
    log = session.work.log
    if name is None:
        rollback(session)
    elif log is not None and log.has_mark(name):
        log.rollback_to(name)
        log.release(name)


def lock_name(session: Session, name: str) -> Flow[None]:
    """Wait for a lock of this name in the open transaction, or in a new one."""
    log = session.work.open_log()
    if log is None:
        raise ProgrammingError("a lock ends with its transaction: begin one first")
    log.explicit = True
    yield from lock(session, log, named_lock(name))


@contextmanager
def pipelining(session: Session) -> Iterator[None]:
    """Return a context in which writes are only noted, not sent."""
    if session.work.open_log() is None:
        raise ProgrammingError("a pipeline is a part of a transaction: begin one first")
    session.work.pipelines += 1
    try:
        yield
    finally:
        session.work.pipelines -= 1


def savepoint(session: Session, name: str) -> None:
    """Set a savepoint; outside of a transaction it opens one, as in SQLite."""
    work = session.work
    if work.log is None:
        work.log = Log(
            work.isolation, explicit=True, outermost=None if work.is_always_open else name
        )
    work.log.savepoint(name)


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
    if session.work.log is None:
        raise InvalidStatementError(f"no such savepoint: {name}")
    return session.work.log
