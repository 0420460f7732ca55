"""Transactions that run again after a conflict."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar, overload

import tenacity
from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from pyrqlite import Attempts, SerializationError, conflict_retry
from sqlalchemy_rqlite.base import RqliteDialect

S = TypeVar("S", bound=Session)
T = TypeVar("T")
_ATTEMPTS = "rqlite attempts"


@overload
def run_transaction(
    bind: Engine | Connection,
    function: Callable[[Connection], T],
    retry: tenacity.Retrying | None = None,
) -> T: ...
@overload
def run_transaction(
    bind: sessionmaker[S] | scoped_session[S] | S,
    function: Callable[[S], T],
    retry: tenacity.Retrying | None = None,
) -> T: ...
def run_transaction(
    bind: Any, function: Callable[[Any], T], retry: tenacity.Retrying | None = None
) -> T:
    """Run `function(connection)` or `function(session)` as a transaction, and return its result.

    If another client has changed what the transaction has read, it is rolled back and runs again: at most 20 times,
    or as often and after such pauses as `retry` says. So the function must do nothing but work on its argument.
    `bind` must not have an open transaction.

    The function does not run again once it has committed a write, with any engine, or has left one uncommitted on
    another connection. That holds for the hooks of its commit too.
    """
    attempts = new_attempts()

    def attempt() -> T:
        with attempts.attempt(), ExitStack() as committing, bind.begin() as begun:
            argument = begun if isinstance(bind, (Engine, sessionmaker)) else bind
            result = function(argument)
            committing.enter_context(recording_commit(argument, attempts))
            return result

    return attempts.limit(conflict_policy(retry))(attempt)


def new_attempts() -> Attempts:
    """Return the attempts for one call. They also learn of the writes of all other engines."""
    _listen_to_engines()
    return Attempts(_translate_conflict)


def _translate_conflict(error: SerializationError) -> OperationalError:
    translated = OperationalError(None, None, error)
    translated.__cause__ = error
    return translated


@contextmanager
def recording_commit(argument: Any, attempts: Attempts) -> Iterator[None]:
    """Return a block in which the commit of a session ends the attempts, even if it has written nothing.

    Else a conflict in one `after_commit` hook would run the others twice.

    Entering the block raises a conflict that the function has caught, if the transaction was rolled back. After a
    failed flush, SQLAlchemy would skip the commit silently.
    """
    owner = argument() if callable(argument) else argument  # a scoped session is a registry
    if not (owner.in_transaction() and getattr(owner, "is_active", True)):
        attempts.raise_caught_conflict()
    info = argument.info if hasattr(argument, "flush") else {}  # a connection has no such hooks
    info[_ATTEMPTS] = attempts
    try:
        yield
    finally:
        del info[_ATTEMPTS]


@functools.cache  # not at the import, since listeners slow down all engines a little
def _listen_to_engines() -> None:
    event.listen(Engine, "before_cursor_execute", _record_statement)
    event.listen(Engine, "commit", _record_commit)
    event.listen(Engine, "commit_twophase", _record_commit)
    event.listen(Engine, "rollback", _record_rollback)
    event.listen(Session, "after_commit", _record_session_commit, insert=True)


def _record_session_commit(session: Session) -> None:
    if _ATTEMPTS in session.info and not session.in_nested_transaction():
        session.info[_ATTEMPTS].stop()


def _record_statement(connection: Connection, cursor: object, statement: str, *_: object) -> None:
    running = Attempts.running()
    if running and Attempts.may_write(statement):
        # The driver itself knows which of its writes were applied.
        is_applied = not _is_rqlite(connection) and _is_autocommit(connection)
        for attempts in running:
            attempts.writers.add(connection)
            if is_applied:
                attempts.stop()


def _record_commit(connection: Connection, *_: object) -> None:
    for attempts in Attempts.running():
        if connection in attempts.writers and not _is_rqlite(connection):
            attempts.stop()
        attempts.writers.discard(connection)


def _record_rollback(connection: Connection) -> None:
    for attempts in Attempts.running():
        attempts.writers.discard(connection)


def _is_rqlite(connection: Connection) -> bool:
    return isinstance(connection.dialect, RqliteDialect)


def _is_autocommit(connection: Connection) -> bool:
    """Return whether a rollback may not undo a write. The mode may be SQLAlchemy's, or that of its driver."""
    inner = connection.connection.dbapi_connection
    return bool(
        connection._is_autocommit_isolation()
        or getattr(inner, "autocommit", False) is True
        or (connection.dialect.name == "sqlite" and getattr(inner, "isolation_level", "") is None)
    )


def conflict_policy(retry: tenacity.Retrying | None) -> tenacity.Retrying:
    """Return `retry`, or the driver's own policy, so that it repeats after conflicts that SQLAlchemy reports."""
    return (retry or conflict_retry()).copy(
        retry=tenacity.retry_if_exception(is_conflict), reraise=True
    )


def is_conflict(error: BaseException) -> bool:
    """Return whether SQLAlchemy's error is a conflict with another client."""
    return isinstance(error, DBAPIError) and isinstance(error.orig, SerializationError)
