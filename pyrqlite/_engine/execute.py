"""Run statements: the way from a cursor's `execute` to the module for each kind of statement."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pyrqlite._cluster.retry_policies import Retries, conflict_retry
from pyrqlite._database import database_name
from pyrqlite._database.locks import release_locks
from pyrqlite._database.mode import Isolation
from pyrqlite._database.prepare import (
    Prepared,
    Rows,
    adapt_row,
    adapt_rows,
    drop_returning,
    prepare,
)
from pyrqlite._database.read import read, read_plain
from pyrqlite._database.schema import current_schema
from pyrqlite._database.session import CallOptions, Outcome
from pyrqlite._database.write import KeysOffError, change_database, write
from pyrqlite._engine.control import control
from pyrqlite._engine.session import EngineSession
from pyrqlite._engine.settings import (
    accept_setting,
    answer_setting,
    apply_settings,
    check_settings,
)
from pyrqlite._plan.counts import reads_rowid, writes_internally
from pyrqlite._plan.determinism.ties import may_choose_rows
from pyrqlite._plan.plan import WritePlan, plan
from pyrqlite._plan.syntax import begins_with_common_tables
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.pragma import PragmaKind, is_maintenance, pragma_kind, pragma_name, refuse
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Query, Statement, StatementKind, parse
from pyrqlite._transaction.foreign_keys import needs_keys_off
from pyrqlite._transaction.run import execute_in
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transaction.violations import resolve_violation
from pyrqlite._transaction.write import find_rowid
from pyrqlite._transport.io import Flow
from pyrqlite.errors import (
    OperationalError,
    ProgrammingError,
    SerializationError,
)

if TYPE_CHECKING:
    import tenacity

# After so many conflicts, a write with RETURNING is sent as it is. If that answer is lost, so are its rows.
_RETURNING_ATTEMPTS = 3


def execute(
    session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
) -> Flow[Outcome]:
    """Run one statement."""
    if database_name.needs_check(session):
        return _execute_after_check(session, sql, parameters, options)
    return _execute(session, sql, parameters, options)


def _execute_after_check(
    session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
) -> Flow[Outcome]:
    yield from database_name.check(session)
    return (yield from _execute(session, sql, parameters, options))


def _execute(
    session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
) -> Flow[Outcome]:
    in_transaction = session.transaction is not None or session.mode.is_always_open
    statement = parse(sql)
    if not statement.is_stateless or session.state.settings or options.queue:
        return execute_with_state(session, statement, [adapt_row(statement, parameters)], options)
    transaction = session.for_statement(writes=False) if in_transaction else None
    if transaction is not None:
        return execute_in(
            session, transaction, statement, [adapt_row(statement, parameters)], options
        )
    query = statement.bind(statement.placeholders.arrange(parameters))
    return read(session, query, options)


def execute_many(
    session: EngineSession, sql: str, parameters: Iterable[Parameters], options: CallOptions
) -> Flow[Outcome]:
    """Run one statement for each set of parameters, all or nothing. As in `sqlite3`, only its count is shown."""
    statement = parse(sql)
    if statement.kind is not StatementKind.WRITE:
        raise ProgrammingError("executemany() can only execute DML statements.")
    statement, rows = drop_returning(statement, adapt_rows(statement, parameters))
    outcome = yield from execute_with_state(session, statement, rows, options)
    return Outcome(rowcount=outcome.rowcount)


def execute_with_state(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[Outcome]:
    """Run a statement that may use or change the state of its connection: settings, counts, locks."""
    state, schema = session.state, session.database.schema_cache.schema
    if session.is_pipelined:
        statement, rows = drop_returning(statement, rows)
    elif statement.verb == "DROP" and state.foreign_keys is not False:
        # Its foreign keys say whether it counts rows.
        yield from current_schema(session)
        schema = _known_schema(session)
    if state.pending_rowid is not None and reads_rowid(plan(statement, schema).calls):
        yield from find_rowid(session, session.transaction, state.pending_rowid)
    is_counted = statement.kind is StatementKind.WRITE and bool(rows)
    try:
        outcome = yield from _dispatch(session, statement, rows, options)
    except BaseException as error:
        if is_counted:
            state.record_failure(
                error, WritePlan.of(statement, _known_schema(session)).counts, len(rows)
            )
        raise
    if is_counted:
        state.record(outcome)
    elif writes_internally(statement, schema, has_keys_off=state.foreign_keys is False):
        state.forget()
    return outcome


def _known_schema(session: EngineSession) -> Schema | None:
    transaction = session.transaction
    if transaction is not None and transaction.log.changes_schema:
        return transaction.schema
    return session.database.schema_cache.schema


def _dispatch(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[Outcome]:
    """Pass a statement to the module for its kind."""
    kind = statement.kind
    if kind is StatementKind.CONTROL:
        return (yield from control(session, statement))
    session.drop_refused()
    if kind is StatementKind.PRAGMA and (yield from accept_setting(session, statement, options)):
        return (yield from answer_setting(session, statement, options))
    refuse(statement)
    if session.state.settings:
        statement = yield from apply_settings(session, statement)
        yield from check_settings(session, statement, options)
    if is_maintenance(statement) and not _is_in_sqlite_transaction(session):
        # An open transaction stays open: its commit still has to validate what it has read.
        prepared = prepare(session, plan(statement, None), rows, options)
        return (yield from _execute_other(session, prepared, options))
    writes = (kind is StatementKind.WRITE and not options.queue) or statement.locks
    was_open = session.transaction is not None and session.transaction.is_open
    # `sqlite3` begins a transaction only if the statement begins with the verb: WITH ... INSERT is applied at once.
    begins = writes and not (session.mode.like_sqlite3 and begins_with_common_tables(statement))
    transaction = session.for_statement(writes=begins)
    if transaction is not None:
        flow = execute_in(session, transaction, statement, rows, options)
        return (yield from (flow if was_open else _execute_first(session, transaction, flow)))
    if kind is StatementKind.DEFINITION and (yield from needs_keys_off(session, None, [statement])):
        options = options.replace(has_keys_off=True)
    if session.options.exactly_once and statement.has_returning and not options.queue:
        # Other writers can defeat any transaction, but not a statement that is sent as it is.
        with suppress(SerializationError):
            policy = conflict_retry(_RETURNING_ATTEMPTS)
            return (yield from _write_in_transaction(session, statement, rows, options, policy))
    if kind is StatementKind.WRITE:
        flow = resolve_violation(session, None, statement, write(session, statement, rows, options))
        try:
            return (yield from flow)
        except KeysOffError:
            policy = conflict_retry()
            return (yield from _write_in_transaction(session, statement, rows, options, policy))
    schema = None
    if kind is StatementKind.DEFINITION and may_choose_rows(statement):
        session.database.expire_schema()  # DDL asserts no definitions
        schema = yield from current_schema(session)
    prepared = prepare(session, plan(statement, schema), rows, options)
    if kind is StatementKind.READ and not options.queue:
        query = Query(statement, prepared.statement, prepared.values)
        return (yield from read(session, query, options))
    return (yield from _execute_other(session, prepared, options))


def _is_in_sqlite_transaction(session: EngineSession) -> bool:
    """Return whether `sqlite3` would be in a transaction now. There, reads alone begin none."""
    if session.has_sqlite3_interface and session.mode.is_always_open:
        return True  # `autocommit=False`
    return session.transaction is not None and not session.transaction.has_only_read


def _execute_other(
    session: EngineSession, prepared: Prepared, options: CallOptions
) -> Flow[Outcome]:
    """Run DDL, a PRAGMA, an EXPLAIN or maintenance outside of transactions."""
    statement, kind = prepared.original, prepared.original.kind
    if kind is StatementKind.EMPTY:
        return Outcome()
    if options.queue:
        raise ProgrammingError(
            "only INSERT, REPLACE, UPDATE and DELETE can be queued: leave out `queue`"
        )
    if kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.TRANSACTION:
        raise ProgrammingError(
            f"PRAGMA {pragma_name(statement)} is for a transaction, and none is open: begin one first"
        )
    if kind is StatementKind.EXPLAIN or (
        kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.READ
    ):
        query = Query(statement, statement, prepared.values)
        return (yield from read_plain(session, query, options))
    return (yield from change_database(session, prepared, options))


def _execute_first(
    session: EngineSession, transaction: Transaction, flow: Flow[Outcome]
) -> Flow[Outcome]:
    """Run the statement that opens a transaction. As in `sqlite3`, some errors leave none open.

    A program that then creates the missing table does not expect that it has to commit this.
    """
    try:
        return (yield from flow)
    except (ProgrammingError, OperationalError) as error:
        is_refused = session.mode.begins_with_lock and not transaction.lock.is_taken
        if session.mode.like_sqlite3 and (is_refused or isinstance(error, ProgrammingError)):
            transaction.discard()
            yield from release_locks(session)
        raise


def _write_in_transaction(
    session: EngineSession,
    statement: Statement,
    rows: Rows,
    options: CallOptions,
    policy: tenacity.Retrying,
) -> Flow[Outcome]:
    """Run a write with RETURNING in a transaction of its own, which returns the rows before it is committed.

    If the answer to the commit is lost, the rows are known.
    """
    retries = Retries(policy)
    while (yield from retries.next()):
        transaction = Transaction(session, Isolation.SERIALIZABLE)
        try:
            flow = execute_in(session, transaction, statement, rows, options)
            return (yield from transaction.commit_after(flow))
        except SerializationError as error:
            retries.failed(error)
    raise AssertionError("a policy ends with an attempt or with an error")
