"""PEP 249's tree of errors, and the driver's warnings.

Each class of PEP 249 derives from the class of that name in `sqlite3`. Otherwise code that was written for the
standard library would not catch it. Further subclasses tell what only a cluster can do, such as a conflict between
transactions, or a write whose outcome is unknown.
"""

from __future__ import annotations

import functools
import sqlite3
import sys
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import FrameType
from typing import NamedTuple, ParamSpec, TypeVar

__all__ = [
    "AccessDeniedError",
    "Attempt",
    "DataError",
    "DatabaseError",
    "DeterminismWarning",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "InvalidStatementError",
    "NoLeaderError",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "PerformanceWarning",
    "ProgrammingError",
    "ProvisionalValueWarning",
    "RowcountWarning",
    "SerializationError",
    "UncommittedWarning",
    "UnreachableError",
    "Warning",
]

P = ParamSpec("P")
T = TypeVar("T")
# The flags in `inspect` of generators, coroutines and asynchronous generators. That module is slow to import.
_RESUMABLE = 0x20 | 0x80 | 0x200
_LOCKED = "database is locked"


class Attempt(NamedTuple):
    """An attempt that failed: the node's address, why, and when (as by time.time())."""

    node: str
    cause: str
    time: float


class Warning(sqlite3.Warning):
    """Important warnings, such as data that was truncated."""


class Error(sqlite3.Error):
    """The base of all errors of this driver.

    `http_status`, `body` and `node` say what the server answered and which one it was, where an answer
    was the cause; `sqlite_errorname` is SQLite's name of the error, as in `sqlite3`, where its text tells.
    `attempts` are the attempts of the request that failed, in their order; none where its first answer was
    rqlite's word on the statement itself.
    """

    attempts: Sequence[Attempt] = ()

    http_status: int | None = None
    body: str | None = None
    node: str | None = None
    sqlite_errorname: str | None = None  # type: ignore[assignment]  # not every error is SQLite's
    sqlite_errorcode: int | None = None  # type: ignore[assignment]


class InterfaceError(Error, sqlite3.InterfaceError):
    """Misuse of the driver itself."""


class DatabaseError(Error, sqlite3.DatabaseError):
    """The base of the errors that have to do with the database."""


class DataError(DatabaseError, sqlite3.DataError):
    """A value that SQLite, or the way to it, cannot carry."""


class OperationalError(DatabaseError, sqlite3.OperationalError):
    """A failure that is not the statement's fault: the network, a node, a leader that is missing."""


class IntegrityError(DatabaseError, sqlite3.IntegrityError):
    """A constraint was violated."""


class InternalError(DatabaseError, sqlite3.InternalError):
    """The server sent an answer that makes no sense, or the driver has a bug."""


class ProgrammingError(DatabaseError, sqlite3.ProgrammingError):
    """The statement or its parameters are wrong: an unknown table, bad syntax, a missing value."""


class InvalidStatementError(OperationalError, ProgrammingError):
    """SQLite does not understand the statement: an unknown table, a duplicate column, bad syntax.

    `sqlite3` raises an OperationalError for it, and PEP 249 asks for a ProgrammingError. So it is both.
    """


class NotSupportedError(DatabaseError, sqlite3.NotSupportedError):
    """This cannot work with rqlite. The message says what to do instead."""


class NoLeaderError(OperationalError):
    """The cluster has no leader. Nothing was applied."""


class AccessDeniedError(OperationalError):
    """The node refuses these credentials, or the user lacks a permission. Nothing was applied.

    `permission` is rqlite's name of the permission, such as `execute`; several names have spaces between them.
    """

    permission: str | None = None


class UnreachableError(OperationalError):
    """No node could be reached. Nothing was applied."""


class SerializationError(OperationalError):
    """Another client has changed what this transaction has read. Nothing was applied: run the transaction again.

    SQLite calls this "database is locked", and so does the message: programs that know SQLite then try again.

    `statement` is the one whose result has changed, if that is known. `sqlite_errorname` tells if another client
    has taken a unique value that the application had given. The next transaction of the connection waits for
    others that work on the same `names`.
    """

    def __init__(
        self, message: str, statement: str | None = None, names: frozenset[str] = frozenset()
    ) -> None:
        if not message.startswith(_LOCKED):  # a copy is made from the complete message
            message = f"{_LOCKED}: {message}"
        super().__init__(message)
        self.sqlite_errorname, self.sqlite_errorcode = "SQLITE_BUSY_SNAPSHOT", 517
        self.statement, self.names = statement, names


class OutcomeUnknownError(OperationalError):
    """A write may have been applied, or may still be: its response was lost, or the leader's disk is full.

    It was not sent again. Look whether it took effect before you repeat it. `applied` is True if the driver has
    found out that it was applied: after an interrupt, or if only the commit of an attached file failed.
    """

    applied = False


class PositionLostError(DatabaseError):
    """The change feed cannot continue a position without a gap. Begin again without a position.

    The log has dropped the changes after it, or the database was restored. To try again does not help.
    """


class DeterminismWarning(UserWarning):
    """A statement can have other effects on another node, or when a node replays its log."""


class NotReplicatedWarning(UserWarning):
    """A statement writes to an attached file. Only this machine has that file."""


class PerformanceWarning(UserWarning):
    """A transaction gets slower with each statement, or a query waits in spite of SKIP LOCKED or NOWAIT.

    The text names the statement and the reason.
    """


class ProvisionalValueWarning(UserWarning):
    """A result may have a time or a random number from a trigger, and the commit stores another one."""


class RowcountWarning(UserWarning):
    """A commit was applied, but a write has changed another number of rows than its `rowcount` said."""


class UncommittedWarning(UserWarning):
    """Writes were lost because they were never committed."""


# Packages whose frames lie between the cause of a warning and the application's line.
_BETWEEN = (
    "pyrqlite",
    "sqlalchemy",
    "sqlalchemy_rqlite",
    "django",
    "django_rqlite",
    "contextlib",
    "tenacity",
)


def warn(message: str, category: type[UserWarning]) -> None:
    """Warn at the application's line that called the driver, directly or through SQLAlchemy or Django."""
    frame = _application_frame(sys._getframe(1))
    # SQLAlchemy's asyncio layer calls the driver in a greenlet, whose stack ends before the application's.
    if _is_library(frame) and (greenlet := sys.modules.get("greenlet")):
        parent = greenlet.getcurrent().parent
        frame = _application_frame(getattr(parent, "gr_frame", None) or frame)
    warnings.warn_explicit(
        message,
        category,
        frame.f_code.co_filename,
        frame.f_lineno,
        frame.f_globals.get("__name__", "<string>"),
        frame.f_globals.setdefault("__warningregistry__", {}),
    )


def _application_frame(frame: FrameType) -> FrameType:
    while frame.f_back is not None and _is_library(frame):
        frame = frame.f_back
    return frame


def _is_library(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] in _BETWEEN


def hides_locals(function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that sees a password: its errors lose the local variables of all frames from it on.

    Reports of errors print those, as Sentry and `pytest -l` do.

    :meta private:
    """

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        handled = sys.exception()  # its frames are the caller's
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_frames(error, {id(handled)})
            raise

    return call


def _clear_frames(error: BaseException | None, seen: set[int]) -> None:
    if error is None or id(error) in seen:
        return
    import traceback

    seen.add(id(error))
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if not frame.f_code.co_flags & _RESUMABLE:  # that would close a generator
            with suppress(RuntimeError):  # it is still running
                frame.clear()
    _clear_frames(error.__cause__, seen)
    _clear_frames(error.__context__, seen)
