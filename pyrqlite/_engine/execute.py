"""Route one statement to the code that runs its kind. `Cursor.execute` and `executemany` lead here.

| statement                                   | goes to                                |
|---------------------------------------------|----------------------------------------|
| any, if the connection has client objects   | `ClientObjects.execute`, which may pass it back |
| BEGIN, COMMIT, ROLLBACK, savepoints         | `transaction_control.py`               |
| a PRAGMA that the driver emulates           | `pragma_emulation.py`                  |
| a query, write or DDL in a transaction      | `_transaction/statements/dispatch.py`  |
| a query outside of transactions             | `_database/reads/query.py`             |
| a write or DDL outside of transactions      | `_database/writes/autocommit.py`       |

This module also records the connection's counters after each write. All clients share the server's connection,
so its `last_insert_rowid()` and `changes()` may be those of another client.

Several functions return a flow and are no generators themselves. That saves a frame for each statement.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

from pyrqlite import _monotonic
from pyrqlite._database.delivery import database_name
from pyrqlite._database.prepare import (
    Prepared,
    Rows,
    adapt_row,
    adapt_rows,
    drop_returning,
    prepare,
)
from pyrqlite._database.reads.query import read, read_plain, writing_query_error
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.session import CallOptions, CursorResult
from pyrqlite._database.writes.autocommit import (
    NeedsTransactionError,
    change_database,
    record_if_idle,
    wait_for_queue,
    write,
)
from pyrqlite._database.writes.feature_gate import LOGGED_KINDS, admit_write
from pyrqlite._database.writes.multi_row_insert import as_written
from pyrqlite._engine.deferred_keys import (
    DEFER_KEYS,
    apply_deferral,
    defer_keys_early,
    expire_deferral,
)
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.implicit_transaction import as_first_statement, in_own_transaction
from pyrqlite._engine.pragma_emulation import (
    accept_setting,
    apply_settings,
    check_settings,
    emulate_setting,
)
from pyrqlite._engine.transaction_control import control
from pyrqlite._plan.binding.statement_shape import begins_with_cte
from pyrqlite._plan.determinism.tie_breaking import may_choose_rows
from pyrqlite._plan.effects.change_counters import reads_rowid, writes_internally
from pyrqlite._plan.plan import WritePlan, plan
from pyrqlite._protocol.endpoints import FOREIGN_KEYS_OFF, LEGACY_ALTER
from pyrqlite._sql import tree
from pyrqlite._sql.in_lists import MIN_PADDED_LENGTH, pad_lists
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.pragma import PragmaKind, is_maintenance, pragma_kind, pragma_name, refuse
from pyrqlite._sql.repeated_rows import first_row
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import ParameterizedStatement, Statement, StatementKind, parse
from pyrqlite._sql.writing_functions import is_writing_function
from pyrqlite._transaction.statements.constraint_violations import resolve_violation
from pyrqlite._transaction.statements.dispatch import execute_in
from pyrqlite._transaction.statements.pragma_choice import needs_keys_off
from pyrqlite._transaction.statements.transaction_write import find_rowid
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    DatabaseError,
    IntegrityError,
    NotSupportedError,
    ProgrammingError,
)
from pyrqlite.events import listeners, record_statement


def execute(
    session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
) -> Flow[CursorResult]:
    """Run one statement."""
    if session.options.name is not None and database_name.needs_check(session):
        return _execute_after_check(session, sql, parameters, options)
    if not isinstance(parameters, (tuple, list)) or len(parameters) < MIN_PADDED_LENGTH:
        statement = parse(sql)  # too few values for either shortcut
    elif (row := first_row(sql, parameters)) and not (options.queue or session.pipelines):
        return _insert_rows(session, row, parameters, options.replace(multi_row_sql=sql))
    elif padded := pad_lists(sql, parameters):
        statement, parameters = padded
        options = options.replace(unpadded_sql=sql)
    else:
        statement = parse(sql)
    if not statement.is_stateless or session.state.settings or options.queue or session.client:
        return execute_with_state(session, statement, [adapt_row(statement, parameters)], options)
    if (transaction := session.for_statement(writes=False)) is not None:
        return execute_in(
            session, transaction, statement, [adapt_row(statement, parameters)], options
        )
    query = statement.bind(statement.placeholders.arrange(parameters))
    return read(session, query, options)


def _insert_rows(
    session: EngineSession, row: Statement, values: Any, options: CallOptions
) -> Flow[CursorResult]:
    """Run a multi-row INSERT as its first `row`, with a parameter set for each row."""
    rows = adapt_rows(row, [*zip(*[iter(values)] * row.placeholders.count, strict=True)])
    try:
        return (yield from execute_with_state(session, row, rows, options))
    except IntegrityError as error:
        if error.sqlite_errorname != "SQLITE_CONSTRAINT_FOREIGNKEY":
            raise
    # Nothing was applied. SQLite checks foreign keys last, so it may report another error in a later row.
    return (yield from execute_with_state(session, *as_written(rows, options)))


def _execute_after_check(
    session: EngineSession, sql: str, parameters: Parameters | None, options: CallOptions
) -> Flow[CursorResult]:
    """Check that the cluster has the database of the option `name`, then run the statement."""
    yield from database_name.check(session)
    return (yield from execute(session, sql, parameters, options))


def ping(session: EngineSession, options: CallOptions) -> Flow[None]:
    """Run a trivial query outside of any transaction."""
    statement = parse("SELECT 1")
    if listeners:
        record_statement(statement.text)
    if session.options.name is not None and database_name.needs_check(session):
        yield from database_name.check(session)
    yield from read(session, statement.bind(()), options)


def execute_many(
    session: EngineSession, sql: str, parameters: Iterable[Parameters], options: CallOptions
) -> Flow[CursorResult]:
    """Run one statement for each set of parameters, all or nothing. As in `sqlite3`, only its count is shown."""
    statement = parse(sql)
    if statement.kind is not StatementKind.WRITE:
        raise ProgrammingError("executemany() can only execute DML statements.")
    statement, rows = drop_returning(statement, adapt_rows(statement, parameters))
    cursor_result = yield from execute_with_state(session, statement, rows, options)
    return CursorResult(rowcount=cursor_result.rowcount)


def execute_with_state(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run a statement that may use or change the state of its connection: settings, counts, locks, TEMP objects."""
    if session.client is not None or statement.is_temporary:
        return _execute_anywhere(session, statement, rows, options)
    return (_write_rows if statement.is_dml else _dispatch)(session, statement, rows, options)


def _execute_anywhere(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Let the client-only objects decide whether a statement runs in the client or on the server."""
    if statement.calls_state:
        yield from _find_last_rowid(session, statement)
    return (
        yield from session.client_state().execute(
            session, statement, rows, options, _execute_on_server
        )
    )


def _execute_on_server(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run a statement that turned out to need no client-only object."""
    is_plain = statement.is_stateless and not (session.state.settings or options.queue)
    if is_plain and session.for_statement(writes=False) is None:
        return read(session, statement.bind(rows[0]), options)
    return (_write_rows if statement.is_dml else _dispatch)(session, statement, rows, options)


def _write_rows(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run an INSERT, REPLACE, UPDATE or DELETE, and record its counts."""
    state = session.state
    if session.pipelines:
        statement, rows = drop_returning(statement, rows)
    if statement.calls_state:
        yield from _find_last_rowid(session, statement)
    given = statement
    try:
        if (
            not statement.is_version_independent
            or _monotonic.now() >= session.database.capabilities.next_listing
        ):
            yield from admit_write(session, statement)
        if state.settings:
            statement = yield from _admit(session, statement, options)
        flow = _in_transaction(session, statement, rows, options, not options.queue)
        cursor_result = yield from flow or _write_in_autocommit(session, statement, rows, options)
    except BaseException as error:
        if options.multi_row_sql:
            given, rows, options = as_written(rows, options)
        if rows:
            counts = WritePlan.of(given, _known_schema(session)).counts
            state.record_failure(error, counts, len(rows))
        raise
    if options.multi_row_sql:
        cursor_result.changes = cursor_result.rowcount if cursor_result.rowcount >= 0 else None
    if rows:
        state.record(cursor_result)
    return cursor_result


def _write_in_autocommit(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run an INSERT, REPLACE, UPDATE or DELETE outside of the program's transactions.

    Most are sent directly. An internal transaction is used if a lost response would lose the rows of RETURNING,
    if RETURNING comes with foreign keys off or recursive triggers, or if each row needs its own random value.
    """
    if rows and options.queue and options.wait:
        # The queue reports no error, and with -write-queue-tx it drops a whole batch if one write fails.
        yield from wait_for_queue(session, options.timeout)
        options = options.replace(queue=False, wait=False)
    try:
        return (yield from write(session, statement, rows, options))
    except NeedsTransactionError as needed:
        cursor_result = yield from _in_hidden_transaction(session, statement, rows, options)
        record_if_idle(needed.plan, rows, cursor_result)
        return cursor_result
    except DatabaseError as caught:
        if type(caught) is NotSupportedError and _has_random_rows(session, statement, options):
            return (yield from _in_hidden_transaction(session, statement, rows, options))
        error = yield from resolve_violation(session, None, statement, caught)
        raise error from error.__cause__


def _in_hidden_transaction(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run a statement in a transaction of its own, which the program does not see."""
    run = partial(execute_in, session, statement=statement, rows=rows, options=options)
    return in_own_transaction(session, run, is_hidden=True)


def _has_random_rows(session: EngineSession, statement: Statement, options: CallOptions) -> bool:
    """Return whether a split gives each row of a write its own random value. That takes a transaction."""
    split = WritePlan.of(statement, session.database.schema_cache.schema).split
    return split is not None and split.is_random and not options.queue


def _find_last_rowid(session: EngineSession, statement: Statement) -> Flow[None]:
    """Find the rowid of the last INSERT, if it is not known yet and a statement asks for it."""
    pending = session.state.pending_rowid
    if pending and reads_rowid(plan(statement, session.database.schema_cache.schema).calls):
        yield from find_rowid(session, session.transaction, pending)


def _known_schema(session: EngineSession) -> Schema | None:
    """Return the schema without a request: the transaction's if it has run DDL, else the cached one."""
    transaction = session.transaction
    if transaction is not None and transaction.log.changes_schema:
        return transaction.pending_schema.current
    return session.database.schema_cache.schema


def _admit(session: EngineSession, statement: Statement, options: CallOptions) -> Flow[Statement]:
    """Return a statement as the PRAGMAs of the connection need it. Raises NotSupportedError."""
    session.drop_refused()
    refuse(statement)
    if session.state.settings:
        statement = apply_settings(session, statement)
        yield from check_settings(session, statement, options)
    return statement


def _in_transaction(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions, writes: bool
) -> Flow[CursorResult] | None:
    """Return the flow that runs a statement in its transaction; None if it has none."""
    if not session.mode.locking_policy.begins_at_first_write:
        if (transaction := session.for_statement(writes=writes)) is None:
            if session.state.settings:
                expire_deferral(session, statement)
            return None
        return execute_in(session, transaction, statement, rows, options)
    was_open = session.transaction is not None and session.transaction.is_open
    # `sqlite3` begins a transaction only if the statement begins with the verb: WITH ... INSERT is applied at once.
    transaction = session.for_statement(writes=writes and not begins_with_cte(statement))
    if transaction is None:
        expire_deferral(session, statement)
        return None
    flow = execute_in(session, transaction, statement, rows, options)
    if DEFER_KEYS in session.state.settings:
        flow = apply_deferral(session, options, flow)
    return flow if was_open else as_first_statement(session, transaction, flow)


def _dispatch(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Run a statement that is not DML. Forget `changes()` and the other counters if DDL may have written rows."""
    state, schema = session.state, session.database.schema_cache.schema
    if statement.verb == "DROP" and state.foreign_keys is not False and not session.pipelines:
        # Its foreign keys say whether it counts rows.
        yield from current_schema(session)
        schema = _known_schema(session)
    if statement.calls_state:
        yield from _find_last_rowid(session, statement)
    cursor_result = yield from _by_kind(session, statement, rows, options)
    if writes_internally(statement, schema, has_keys_off=state.foreign_keys is False):
        state.forget()
    return cursor_result


def _by_kind(
    session: EngineSession, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[CursorResult]:
    """Pass a statement to the module for its kind."""
    kind = statement.kind
    if kind is StatementKind.CONTROL:
        yield from control(session, statement)
        return (yield from apply_deferral(session, options))
    if statement.may_write and _calls_writing_function(statement):
        raise writing_query_error()
    session.drop_refused()
    if kind is StatementKind.PRAGMA and (yield from accept_setting(session, statement, options)):
        return (yield from emulate_setting(session, statement, options))
    statement = yield from _admit(session, statement, options)
    if kind in LOGGED_KINDS:
        yield from admit_write(session, statement)
    if is_maintenance(statement) and not _is_in_sqlite_transaction(session):
        # An open transaction stays open: its commit still has to validate what it has read.
        prepared = prepare(session, plan(statement, None), rows, options)
        return (yield from _execute_other(session, prepared, options))
    if flow := _in_transaction(session, statement, rows, options, statement.locks):
        return (yield from flow)
    if statement.locking.wait_policy:
        # Its own locks end at once, but it has to notice those of others.
        return (yield from _in_hidden_transaction(session, statement, rows, options))
    if kind is StatementKind.DDL and (yield from needs_keys_off(session, None, [statement])):
        options = options.with_pragma(FOREIGN_KEYS_OFF)
    if statement.is_legacy_alter:
        options = options.with_pragma(LEGACY_ALTER)
    schema = None
    if kind is StatementKind.DDL and may_choose_rows(statement):
        session.database.expire_schema()  # DDL asserts no definitions
        schema = yield from current_schema(session)
    prepared = prepare(session, plan(statement, schema), rows, options)
    if kind is StatementKind.READ and not options.queue:
        query = ParameterizedStatement(statement, prepared.statement, prepared.values)
        return (yield from read(session, query, options))
    return (yield from _execute_other(session, prepared, options))


def _calls_writing_function(query: Statement) -> bool:
    """Return whether a query may call a function that writes. A common table of the same name is no call."""
    calls = query.tree.walk(tree.FunctionCall)
    return query.tree.has(tree.Unknown) or any(is_writing_function(call.function) for call in calls)


def _is_in_sqlite_transaction(session: EngineSession) -> bool:
    """Return whether `sqlite3` would be in a transaction now. There, reads alone begin none."""
    if session.compatibility.always_in_transaction and session.mode.is_always_open:
        return True  # `autocommit=False`
    return session.transaction is not None and not session.transaction.has_only_read


def _execute_other(
    session: EngineSession, prepared: Prepared, options: CallOptions
) -> Flow[CursorResult]:
    """Run DDL, a PRAGMA, an EXPLAIN or maintenance outside of transactions."""
    statement, kind = prepared.original, prepared.original.kind
    if kind is StatementKind.EMPTY:
        return CursorResult()
    if options.queue:
        raise ProgrammingError(
            "only INSERT, REPLACE, UPDATE and DELETE can be queued: leave out `queue`"
        )
    is_like_sqlite3 = (
        session.compatibility.keys_start_off or session.mode.locking_policy.begins_at_first_write
    )
    if is_like_sqlite3 and pragma_name(statement) == DEFER_KEYS:
        return defer_keys_early(session, statement)
    if kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.TRANSACTION:
        raise ProgrammingError(
            f"PRAGMA {pragma_name(statement)} is for a transaction, and none is open: begin one first"
        )
    if kind is StatementKind.EXPLAIN or (
        kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.READ
    ):
        query = ParameterizedStatement(statement, statement, prepared.values)
        return (yield from read_plain(session, query, options))
    return (yield from change_database(session, prepared, options))
