"""Which errors a statement has caused, and which invite the application to repeat a call."""

import pytest

from pyrqlite import errors
from pyrqlite._engine.failed_calls import invites_retry, is_statement_error


def named(error, name):
    error.sqlite_errorname = name
    return error


@pytest.mark.parametrize(
    ("error", "is_of_statement", "is_temporary"),
    [
        (OverflowError(), True, False),
        (ValueError(), False, False),
        (errors.InvalidStatementError("incomplete input"), True, False),
        (named(errors.IntegrityError(), "SQLITE_CONSTRAINT_UNIQUE"), True, False),
        (named(errors.OperationalError("malformed JSON"), "SQLITE_ERROR"), True, False),
        (named(errors.UniqueConflictError(""), "SQLITE_CONSTRAINT_UNIQUE"), False, True),
        (named(errors.OutcomeUnknownError(), "SQLITE_FULL"), False, False),
        (named(errors.OperationalError("interrupted"), "SQLITE_INTERRUPT"), False, False),
        (errors.OperationalError("database is locked"), False, True),
        (errors.OperationalError("cannot VACUUM from within a transaction"), False, False),
        (errors.UnreachableError("cannot reach any node"), False, True),
        (errors.ProgrammingError(), False, False),
    ],
)
def test_errors(error, is_of_statement, is_temporary):
    assert is_statement_error(error) == is_of_statement
    assert invites_retry(error) == is_temporary
