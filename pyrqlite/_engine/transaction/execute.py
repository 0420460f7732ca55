"""Run a statement inside a transaction: wait for its lock, find its schema, then read or write."""

from __future__ import annotations

from pyrqlite._engine.foreign_keys import turn_keys_off
from pyrqlite._engine.prepare import Prepared, Rows, prepare
from pyrqlite._engine.schema import (
    current_schema,
    expected_definitions,
    has_changed,
)
from pyrqlite._engine.session import CallOptions, Outcome, Session
from pyrqlite._engine.transaction.commit import OTHER_SCHEMA
from pyrqlite._engine.transaction.keys import refuse_sequence_read
from pyrqlite._engine.transaction.lock_queue import WHOLE_DATABASE
from pyrqlite._engine.transaction.read import read_in, read_plain_in
from pyrqlite._engine.transaction.reflection import OBJECTS, can_reflect
from pyrqlite._engine.transaction.rowids import count_up_rowid
from pyrqlite._engine.transaction.transaction import Status, Transaction
from pyrqlite._engine.transaction.write import is_deferrable, write_in
from pyrqlite._engine.violations import resolve_violation
from pyrqlite._plan.plan import WritePlan, plan
from pyrqlite._plan.syntax import ignores_schema
from pyrqlite._sql.pragma import PragmaKind, pragma_kind
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind, parse
from pyrqlite._transport.io import Flow, Interrupted
from pyrqlite.errors import (
    DatabaseError,
    Error,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)

# They come while the driver waits, or before it has changed anything: for a value that it cannot bind, say.
_HARMLESS = (Error, Warning, Interrupted, GeneratorExit, OverflowError, UnicodeError)


def execute_in(
    session: Session,
    transaction: Transaction,
    statement: Statement,
    rows: Rows,
    options: CallOptions,
) -> Flow[Outcome]:
    """Run one statement as part of a transaction."""
    transaction.check_usable()
    try:
        outcome = yield from _execute(session, transaction, statement, rows, options)
    except DatabaseError as error:
        # An error of SQLite tells something about the data too.
        if (
            error.sqlite_errorname
            and transaction.status is Status.ACTIVE
            and transaction.shows_one_state()
        ):
            yield from _check_one_state(session, transaction)
        raise
    except _HARMLESS:
        raise
    except BaseException:
        # A signal handler has raised it between two lines of the driver. The workspace may have a write that the
        # history lacks: the program would see it, and the commit would not apply it.
        if statement.kind is not StatementKind.READ:
            transaction.fail(OperationalError("a write was interrupted: roll back"))
        raise
    if transaction.shows_one_state():
        yield from _check_one_state(session, transaction)
    return outcome


def _check_one_state(session: Session, transaction: Transaction) -> Flow[None]:
    history = transaction.history
    if history.writes and not history.changes_schema:
        # A request may have shown that the schema is old. A new trigger or cascade would change what was just read.
        schema = yield from current_schema(session)
        if schema is not None and not history.writes_mean_same_in(schema):
            error = SerializationError(OTHER_SCHEMA)
            yield from transaction.abort(error)
            raise error
    if history.read_set.doubted:
        yield from transaction.abort_on_conflict(transaction.check_premises())
    yield from transaction.check_consistent()


def _execute(
    session: Session,
    transaction: Transaction,
    statement: Statement,
    rows: Rows,
    options: CallOptions,
) -> Flow[Outcome]:
    if options.queue:
        raise NotSupportedError(
            "a queued write cannot be part of a transaction: use an autocommit connection"
        )
    yield from _lock_first(session, transaction, statement)
    schema = yield from _schema(session, transaction, statement)
    kind = statement.kind
    if kind is StatementKind.EMPTY:
        return Outcome()
    if transaction.migration is not None and not is_deferrable(session, plan(statement, schema)):
        transaction.history.deferred.follow(plan(statement, schema))
        yield from transaction.hold_for(plan(statement, schema))
    is_plain = kind is StatementKind.EXPLAIN or (
        kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.READ
    )
    if kind is StatementKind.READ or is_plain:
        prepared = prepare(session, plan(statement, schema), rows, options, constant=True)
        refuse_sequence_read(transaction, prepared.completed)
        transaction.history.provisional.check(prepared.completed, rows)
        if outcome := (yield from _reflect(session, transaction, prepared, options)):
            return outcome
        show = read_plain_in if is_plain else read_in
        return (yield from show(session, transaction, prepared, options))
    if statement.verb == "VACUUM":
        raise OperationalError("cannot VACUUM from within a transaction")
    yield from turn_keys_off(session, transaction, statement, schema)
    earlier_writes = len(transaction.history.writes)
    write = WritePlan.of(statement, schema)
    refuse_sequence_read(transaction, write)
    try:
        flow = write_in(session, transaction, write, rows, options)
        outcome = yield from resolve_violation(session, transaction, statement, flow)
    except ProgrammingError as error:
        if "column" in str(error):
            yield from _check_columns(session, transaction, write, str(error))
        raise
    cache = session.database.schema_cache
    if statement.has_returning and not (cache.schema is schema and cache.is_fresh()):
        yield from _check_columns(session, transaction, write, "RETURNING may lack columns")
    if kind is StatementKind.WRITE and rows:
        _infer_state(transaction, write, len(rows), outcome)
    _note_told(transaction, earlier_writes, outcome)
    return outcome


def _reflect(
    session: Session, transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[Outcome | None]:
    """Answer a question about the schema from a copy; None if the server has to."""
    history, capabilities = transaction.history, session.database.capabilities
    if options.batch_rows or not can_reflect(history, transaction.dry_runs, prepared, capabilities):
        return None
    if not transaction.reflection.is_current(history):
        query = prepare(session, plan(parse(OBJECTS), prepared.schema), [()], options)
        objects = yield from read_in(session, transaction, query, options)
        transaction.reflection.load(history, objects.rows, capabilities.encoding)
    return transaction.reflection.answer(prepared)


def _check_columns(
    session: Session, transaction: Transaction, write: WritePlan, symptom: str
) -> Flow[None]:
    """Raise SerializationError if the driver has put columns into a write by an old schema."""
    if transaction.history.changes_schema:
        return
    if (yield from has_changed(session, expected_definitions(write.schema, write.used_names))):
        session.database.expire_schema()
        conflict = SerializationError(
            f"another client has changed the schema ({symptom}): run the transaction again"
        )
        yield from transaction.abort(conflict)
        raise conflict


def _infer_state(transaction: Transaction, write: WritePlan, runs: int, outcome: Outcome) -> None:
    """Complete the outcome of the last write, whose rowid can then be found when the program asks."""
    counts = write.counts
    if not outcome.is_complete:
        outcome.total_changes = transaction.history.writes[-1].total_changes
        outcome.infer_changes(counts, runs)
        outcome.infer_rowid(counts)
    transaction.history.note_rowid(outcome.pending_rowid)
    if outcome.pending_rowid is not None:
        count_up_rowid(transaction.history.writes, write.appended_table, outcome.rowcount)


def _note_told(transaction: Transaction, earlier_writes: int, outcome: Outcome) -> None:
    """Record the outcome of a write, wherever it came from. `executemany` without rows adds no write."""
    history = transaction.history
    if len(history.writes) > earlier_writes and history.writes[-1].is_observed:
        history.note_told(outcome.rowcount)


def _lock_first(session: Session, transaction: Transaction, statement: Statement) -> Flow[None]:
    """Wait for other transactions before this statement, if that is better than a conflict with them.

    Writers wait for each other if the connection is like one of `sqlite3`. Others lock what the last transaction
    had a conflict about, unless the application locks something: a transaction has one lock.
    """
    if session.mode.like_sqlite3:
        writes = statement.kind in (StatementKind.WRITE, StatementKind.DEFINITION)
        is_asked_for = writes or statement.locks
        if is_asked_for or session.has_conflicted:
            whole = frozenset({WHOLE_DATABASE})
            yield from transaction.lock.acquire(whole, is_optional=not is_asked_for)
    elif session.contended_names and not transaction.history.has_used_data:
        names, session.contended_names = session.contended_names, frozenset()
        if not statement.locks:
            yield from transaction.lock.acquire(names, is_optional=True)


def _schema(
    session: Session, transaction: Transaction, statement: Statement
) -> Flow[Schema | None]:
    """Return the schema that the statement needs. Only some need the one after the transaction's own DDL."""
    if transaction.history.changes_schema and not ignores_schema(statement):
        own = yield from transaction.schema_for(statement)
        transaction.history.schemas.note_names(plan(statement, own))
        return own
    if statement.kind is StatementKind.DEFINITION and not transaction.history.writes:
        # The commit compares it with what the names meant before, so it must not be an old one.
        session.database.expire_schema()
    schema = yield from current_schema(session)
    if schema is not None and _looks_first(session, transaction, statement, schema):
        expected = expected_definitions(schema, plan(statement, schema).asserted_names)
        if (yield from has_changed(session, expected)):
            session.database.expire_schema()
            schema = yield from current_schema(session)
    if schema is not None:
        time = session.database.schema_cache.time_of(schema)
        transaction.history.note_schema(schema, time, plan(statement, schema))
    return schema


def _looks_first(
    session: Session, transaction: Transaction, statement: Statement, schema: Schema
) -> bool:
    """Return whether to compare the schema before a write, so that an old one does not fail the commit.

    That is worth a read if the table is unknown, and for programs for `sqlite3`, which repeat no transaction.
    """
    history = transaction.history
    if statement.kind is not StatementKind.WRITE or history.changes_schema:
        return False
    new = plan(statement, schema).used_names - history.schemas.names
    return any(session.mode.like_sqlite3 or not schema.texts_of(name) for name in new)
