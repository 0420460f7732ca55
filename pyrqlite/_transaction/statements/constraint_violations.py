"""Reproduce the exception class and rollback behaviour of `sqlite3` for a failed write.

rqlite reports only an error message. The driver consults the schema to find out whether a trigger
raised the error, and whether ON CONFLICT ROLLBACK or FAIL applies. Otherwise, applications would
get the wrong exception class, or commit writes that SQLite would have rolled back.
"""

from collections.abc import Sequence

from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._database.state.session import Session
from pyrqlite._plan.effects.on_conflict import (
    names_primary_key,
    raised_resolutions,
    trigger_definitions,
    violation_of,
)
from pyrqlite._plan.effects.pragma_effects import RECURSION, with_recursion
from pyrqlite._protocol.error_mapping import is_built_in_message, server_text, trigger_error
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transaction.transaction import Status, Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError, SerializationError

_SQLITE_CONSTRAINT_PRIMARYKEY = 1555  # the extended result code


def resolve_violation(
    session: Session, transaction: Transaction | None, statement: Statement, error: DatabaseError
) -> Flow[DatabaseError]:
    """Roll back as SQLite would after a failed write, and return the exception to raise.

    The exception is NotSupportedError if SQLite might keep part of the statement's changes.
    """
    has_failed = transaction is not None and transaction.status is Status.FAILED
    if has_failed or not statement.is_dml or not _is_from_sqlite(error):
        return error

    text = server_text(error)
    try:
        schema = yield from _schema_for(session, transaction, text)
    except BaseException:
        if transaction is not None:
            transaction.fail(error)  # SQLite might have rolled back the transaction
        raise
    if RECURSION in session.state.settings:
        schema = with_recursion(schema)
    if schema is None:
        return error

    violation = violation_of(text, statement, schema)
    if violation.is_raised:
        error = trigger_error(text)
    elif names_primary_key(text, schema):
        error.sqlite_errorname = "SQLITE_CONSTRAINT_PRIMARYKEY"
        error.sqlite_errorcode = _SQLITE_CONSTRAINT_PRIMARYKEY

    if "FAIL" in violation.resolutions:
        cause = error
        error = NotSupportedError(
            f"{text}; the FAIL conflict resolution is not supported, because rqlite rolls back "
            "the whole statement: use ABORT in the statement, constraint or trigger"
        )
        error.__cause__ = cause

    if transaction is not None:
        if violation.is_raised:
            yield from transaction.check_consistent()
        yield from transaction.resolve(error, violation.resolutions)
    return error


def classify_script_error(
    session: Session, statements: Sequence[Statement], script: Flow[CursorResult]
) -> Flow[CursorResult]:
    """Run a script, converting errors raised by triggers to IntegrityError.

    This includes triggers that the script itself creates.
    """
    try:
        return (yield from script)
    except DatabaseError as error:
        has_writes = any(statement.kind is StatementKind.WRITE for statement in statements)
        if not (has_writes and _is_from_sqlite(error)):
            raise

        text = server_text(error)
        schema = yield from _schema_for(session, None, text)
        script_ddl = [
            statement.tree for statement in statements if statement.kind is StatementKind.DDL
        ]
        if raised_resolutions(text, [*trigger_definitions(schema), *script_ddl]):
            raise trigger_error(text) from None
        raise


def _is_from_sqlite(error: DatabaseError) -> bool:
    """Return whether the error came from SQLite rather than from a node or the driver."""
    return (
        error.sqlite_errorname is not None
        and error.node is None
        and not isinstance(error, SerializationError)
    )


def _schema_for(
    session: Session, transaction: Transaction | None, text: str
) -> Flow[Schema | None]:
    """Return the schema needed to classify an error message.

    An unrecognized message may come from a new trigger, so it forces a schema reload.
    """
    if transaction is not None and transaction.log.changes_schema:
        return (yield from transaction.own_schema())

    cached = session.database.schema_cache.schema
    if is_built_in_message(text) or raised_resolutions(text, trigger_definitions(cached)):
        return cached

    session.database.expire_schema()
    return (yield from current_schema(session))
