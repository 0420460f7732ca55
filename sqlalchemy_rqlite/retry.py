"""Retry SQLAlchemy transactions after conflicts."""

import functools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, overload

import tenacity
from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError, IntegrityError, InvalidRequestError, OperationalError
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from pyrqlite import SerializationError, UniqueConflictError, conflict_retry
from pyrqlite.hooks import Attempts
from sqlalchemy_rqlite.base import RqliteDialect

_ATTEMPTS = "rqlite attempts"


@overload
def run_transaction[T](
    bind: Engine | Connection,
    function: Callable[[Connection], T],
    retry: tenacity.Retrying | None = None,
) -> T: ...
@overload
def run_transaction[S: Session, T](
    bind: sessionmaker[S] | scoped_session[S] | S,
    function: Callable[[S], T],
    retry: tenacity.Retrying | None = None,
) -> T: ...
def run_transaction[T](
    bind: Any, function: Callable[[Any], T], retry: tenacity.Retrying | None = None
) -> T:
    """Run `function` in a transaction, retrying after conflicts.

    If another client changes data that the transaction read, the transaction is rolled back and
    `function` is called again. It should therefore have no side effects outside the transaction.
    From the fourth attempt, the transaction locks the database, and all other writers wait for it.

    To avoid duplicate writes, retries stop once the function or a commit hook has committed a write
    through any engine, or has left an uncommitted write on another connection. See also
    `SQLAlchemy's transaction guide
    <https://docs.sqlalchemy.org/en/20/orm/session_transaction.html>`__.

    Args:
        bind: An engine, connection, session factory or session with no open transaction.
        function: Called with a connection if `bind` is an engine or connection, and with a
            session otherwise.
        retry: A tenacity policy that sets the attempt limit and backoff. The default is
            `pyrqlite.conflict_retry`, which makes up to 20 attempts.

    Returns:
        The result of `function`, after the transaction commits.

    Raises:
        sqlalchemy.exc.OperationalError: The last permitted attempt ended in a conflict. The
            exception's `orig` attribute is the `pyrqlite.SerializationError`.
        sqlalchemy.exc.InvalidRequestError: `bind` already has an open transaction.

    Example:
        >>> from sqlalchemy import create_engine, text
        >>> engine = create_engine("rqlite:///:memory:")
        >>> def add_star(connection):
        ...     connection.execute(text("CREATE TABLE star (name TEXT)"))
        ...     connection.execute(text("INSERT INTO star VALUES ('Vega')"))
        ...     return connection.scalar(text("SELECT count(*) FROM star"))
        >>> run_transaction(engine, add_star)
        1
        >>> engine.dispose()
    """
    attempts = new_attempts(bind)

    def attempt() -> T:
        with attempts.attempt(), ExitStack() as committing, bind.begin() as begun:
            argument = begun if isinstance(bind, (Engine, sessionmaker)) else bind
            committing.enter_context(preventing_starvation(argument, attempts))
            result = function(argument)
            committing.enter_context(recording_commit(argument, attempts))
            return result

    policy = attempts.limit(conflict_policy(retry))
    return policy(attempt)


def new_attempts(bind: Any) -> Attempts:
    """Create the object that tracks the attempts of one `run_transaction` call.

    This also installs the event listeners that detect writes made through any engine.
    """
    owner = bind.registry() if hasattr(bind, "registry") else bind  # a scoped session
    if hasattr(owner, "in_transaction") and owner.in_transaction():
        raise InvalidRequestError(
            "run_transaction cannot retry a transaction that is already open, even if it has only "
            "run a SELECT: call rollback() first, or commit() to keep its writes"
        )

    _listen_to_engines()
    return Attempts(_translate_conflict)


def _translate_conflict(error: SerializationError) -> DBAPIError:
    error_class = IntegrityError if isinstance(error, UniqueConflictError) else OperationalError
    translated = error_class(None, None, error)
    translated.__cause__ = error
    return translated


@contextmanager
def preventing_starvation(argument: Any, attempts: Attempts) -> Iterator[None]:
    """Return a context manager in which a late attempt locks the database.

    `argument` is the connection or session that is being retried.
    """

    def after_begin(_session: object, _transaction: object, connection: Connection) -> None:
        if _is_rqlite(connection):
            attempts.prevent_starvation(connection.connection.driver_connection)

    owner = argument() if callable(argument) else argument  # a scoped session is a registry
    session = getattr(owner, "sync_session", owner)

    with ExitStack() as stack:
        if isinstance(session, Session):  # it chooses a connection only when it needs one
            event.listen(session, "after_begin", after_begin)
            stack.callback(event.remove, session, "after_begin", after_begin)
        else:
            after_begin(None, None, getattr(owner, "sync_connection", owner))
        yield


@contextmanager
def recording_commit(argument: Any, attempts: Attempts) -> Iterator[None]:
    """Return a context manager that disables retries if the session commits inside the block.

    Retries are disabled even if the session wrote nothing. Otherwise, a conflict in one
    `after_commit` hook would cause a retry, and the other hooks would run twice.

    If the application caught a conflict that rolled the transaction back, entering the block
    re-raises it. SQLAlchemy would otherwise skip the commit silently after a failed flush.
    """
    owner = argument() if callable(argument) else argument  # a scoped session is a registry
    is_active = owner.in_transaction() and getattr(owner, "is_active", True)
    if not is_active:
        attempts.raise_caught_conflict()

    info = argument.info if hasattr(argument, "flush") else {}  # only sessions have after_commit
    info[_ATTEMPTS] = attempts
    try:
        yield
    finally:
        del info[_ATTEMPTS]


@functools.cache  # register on first use, because listeners add overhead to every engine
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
    if not running or not Attempts.may_write(statement):
        return

    # For rqlite connections, the driver tracks applied writes itself.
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
    """Return whether autocommit is enabled, either in SQLAlchemy or in the DB-API driver."""
    driver = connection.connection.dbapi_connection
    if connection._is_autocommit_isolation():
        return True

    autocommit = getattr(driver, "autocommit", None)
    if isinstance(autocommit, bool):
        return autocommit
    return connection.dialect.name == "sqlite" and getattr(driver, "isolation_level", "") is None


def conflict_policy(retry: tenacity.Retrying | None) -> tenacity.Retrying:
    """Return a policy that retries conflicts that SQLAlchemy has wrapped in its own exceptions.

    The attempt limit and backoff come from `retry`, or from the default policy if `retry` is None.
    """
    policy = retry or conflict_retry()
    return policy.copy(retry=tenacity.retry_if_exception(is_conflict), reraise=True)


def is_conflict(error: BaseException) -> bool:
    """Return whether a SQLAlchemy exception wraps a `SerializationError`."""
    return isinstance(error, DBAPIError) and isinstance(error.orig, SerializationError)
