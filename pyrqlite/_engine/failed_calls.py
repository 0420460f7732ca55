"""Rules for a batch or script that fails half way, on an interface that replaces SQLite.

On a file, such a call keeps what came before the error. The driver first tries the whole call, so
that a call which succeeds takes one request. After an error, nothing of that attempt is applied,
and the driver runs the call again in parts until the failing row or statement runs alone.

Every part continues where the last successful part ended. So the result is also right if another
client has moved or removed the cause of the error in the meantime.
"""

from pyrqlite.errors import (
    DatabaseError,
    InvalidStatementError,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    SerializationError,
)

_CAUSED_BY_STATEMENT = (
    "SQLITE_CONSTRAINT",
    "SQLITE_ERROR",
    "SQLITE_FULL",
    "SQLITE_MISMATCH",
    "SQLITE_TOOBIG",
)


def is_statement_error(error: BaseException) -> bool:
    """Return whether a statement or its values caused `error`, and not the cluster or the driver."""
    if isinstance(error, OverflowError | UnicodeEncodeError):  # a value cannot be bound
        return True
    if isinstance(error, NotSupportedError | OutcomeUnknownError | SerializationError):
        return False
    if isinstance(error, InvalidStatementError) and error.sqlite_errorname is None:
        return True  # the driver has found the mistake
    if not isinstance(error, DatabaseError) or error.sqlite_errorname is None:
        return False
    return error.sqlite_errorname.startswith(_CAUSED_BY_STATEMENT)


def invites_retry(error: BaseException) -> bool:
    """Return whether `error` is temporary, so that an application may repeat the whole call."""
    if not isinstance(error, OperationalError) or is_statement_error(error):
        return False
    if isinstance(error, NotSupportedError | OutcomeUnknownError):
        return False
    if type(error) is OperationalError and str(error).startswith("cannot "):
        return False  # SQLite's messages for a misplaced BEGIN, COMMIT or VACUUM
    return error.sqlite_errorname not in ("SQLITE_INTERRUPT", "SQLITE_READONLY")


def partly_applied(method: str, count: int, unit: str) -> OutcomeUnknownError:
    """Return the error for a call that a temporary failure has stopped after `count` units.

    The message omits the cause, because retry loops search it for "database is locked".
    """
    return OutcomeUnknownError(
        f"{method}() could not continue after it had applied the first {count} {unit}(s): do not "
        "repeat the whole call. The cause is in this exception's __cause__"
    )


def size_of_part(suspects: int, remaining: int) -> int:
    """Return how many rows or statements to run next, if one of the next `suspects` has failed.

    >>> size_of_part(100, 500), size_of_part(1, 401), size_of_part(0, 400)
    (50, 1, 400)
    """
    if not suspects:
        return remaining
    return max(suspects // 2, 1)
