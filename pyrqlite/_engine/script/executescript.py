"""Implement `executescript` by dividing a script into as few atomic requests as possible.

A script cannot be sent to the server unchanged:

| rule                                        | without it                                         |
|---------------------------------------------|----------------------------------------------------|
| BEGIN and COMMIT are not sent               | they would affect the server's shared connection   |
| VACUUM is sent in a separate request        | it would fail inside the request's transaction     |
| toggling foreign keys starts a new request  | one setting would apply to the whole script        |
| random values for many rows need a rerun    | the rows would share one value                     |
| read-only statements are executed singly    | they would be sent to an endpoint that can write   |

`script_planner.py` plans and sends each request. The interfaces that replace SQLite run their
scripts through `partial_script.py`.
"""

from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby, repeat

from pyrqlite._database.prepare import drop_returning, prepare
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._database.writes.database_change import change_database
from pyrqlite._database.writes.exclusive_mode import hold_exclusive_lock
from pyrqlite._database.writes.feature_gate import admit_write
from pyrqlite._database.writes.no_op_ddl import can_skip
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute, execute_with_state
from pyrqlite._engine.implicit_transaction import in_own_transaction
from pyrqlite._engine.pragmas.deferred_foreign_keys import take_deferral
from pyrqlite._engine.pragmas.emulated_tables import with_pragma_rows
from pyrqlite._engine.pragmas.foreign_keys_pragma import pause_foreign_keys
from pyrqlite._engine.pragmas.legacy_alter import rename_in
from pyrqlite._engine.pragmas.pragma_emulation import accept_setting
from pyrqlite._engine.pragmas.setting_effects import apply_settings
from pyrqlite._engine.script.script_inserts import run_next
from pyrqlite._engine.script.script_planner import write_script
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._engine.transaction_control import commit_open
from pyrqlite._plan.effects.dump_order import filled_before_parents, filled_by_export
from pyrqlite._plan.effects.pragma_effects import RECURSION, depends_on_settings, may_read_view
from pyrqlite._plan.plan import plan
from pyrqlite._protocol.error_mapping import RandomRowsError
from pyrqlite._protocol.foreign_keys import check_foreign_keys, check_related_keys, raise_violation
from pyrqlite._sql import tree
from pyrqlite._sql.dump_forms import split_dump
from pyrqlite._sql.identifiers import quote_string
from pyrqlite._sql.local_effects import refuse
from pyrqlite._sql.pragmas.pragma_references import LoggedScript
from pyrqlite._sql.pragmas.pragma_statements import (
    checked_index,
    has_trait,
    own_setting,
    pragma_kind,
    pragma_name,
    requested_setting,
)
from pyrqlite._sql.pragmas.pragma_table import PragmaKind, Trait
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind, parse
from pyrqlite._transaction.statements.constraint_violations import classify_script_error
from pyrqlite._transaction.statements.dispatch import execute_in
from pyrqlite._transaction.statements.foreign_key_switch import needs_foreign_keys_off
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError, OperationalError, ProgrammingError

_OF_TRANSACTIONS = (StatementKind.READ, StatementKind.WRITE, StatementKind.DDL, StatementKind.EMPTY)


def execute_script(session: EngineSession, script: str, options: CallOptions) -> Flow[None]:
    """Run a script atomically. As in `sqlite3`, any open transaction is committed first.

    Matching BEGIN and COMMIT statements are ignored. A BEGIN without a COMMIT opens a transaction
    that contains the rest of the script.

    VACUUM, toggling foreign keys or enabling `query_only` splits the script into parts that are
    committed separately. If the script uses client objects, its statements are executed one at a time.
    """
    session.drop_refused()
    yield from commit_open(session)

    statements = [parse(text) for text in split_dump(script)]
    progress = ScriptPosition(session, statements)
    with progress.preventing_retry():
        yield from run_statements(session, statements, options, progress)


def run_statements(
    session: EngineSession,
    statements: Sequence[Statement],
    options: CallOptions,
    progress: ScriptPosition,
) -> Flow[None]:
    """Run the next `statements` of a script, and record in `progress` how far they got."""
    for statement in statements:
        if statement.locking.text or (yield from session.may_need_client(statement, options)):
            yield from _one_by_one(session, statements, options, progress)
            return
    yield from _run_writable_parts(session, statements, options, progress)


def _run_writable_parts(
    session: EngineSession,
    statements: Sequence[Statement],
    options: CallOptions,
    progress: ScriptPosition,
) -> Flow[None]:
    """Send consecutive statements together, except where the connection is read-only."""
    part: list[Statement] = []
    for statement in statements:
        is_read_only = session.is_read_only or own_setting(statement) == ("query_only", True)
        # A transaction is open here only if it spans a read-only part.
        if not is_read_only and session.transaction is None:
            part.append(statement)
            continue

        yield from _run(session, part, options, progress)
        part = []
        with in_autocommit_mode(session):
            unqueued = replace(options, queue=False, wait=False)
            yield from progress.run_alone(
                execute(session, statement.text_with_locking, None, unqueued)
            )

    yield from _run(session, part, options, progress)


@contextmanager
def in_autocommit_mode(session: EngineSession) -> Iterator[None]:
    """Keep a script's statements from beginning a transaction implicitly."""
    mode = session.mode
    session.mode = replace(mode, autocommit=True)
    try:
        yield
    finally:
        session.mode = mode


def _one_by_one(
    session: EngineSession,
    statements: Sequence[Statement],
    options: CallOptions,
    progress: ScriptPosition,
) -> Flow[None]:
    """Run a script that uses client objects or FOR UPDATE, one statement at a time.

    Use a single transaction where possible. Otherwise, an error could leave the only copy of some
    rows in a TEMP table.
    """
    options = replace(options, queue=False, wait=False)

    def run_one(position: int) -> Flow[CursorResult]:
        return execute(session, progress.statements[position].text_with_locking, None, options)

    with in_autocommit_mode(session):
        for fits, group in groupby(statements, fits_transaction):
            part = list(group)
            stop = progress.done + len(part)
            is_whole = len(part) == len(statements)
            if fits and session.transaction is None and is_atomic(session, part, is_whole):
                yield from progress.run_together(stop, run_one)
            else:
                for position in range(progress.done, stop):
                    yield from progress.run_alone(run_one(position))


def fits_transaction(statement: Statement) -> bool:
    return statement.kind in _OF_TRANSACTIONS or statement.kind is StatementKind.UNKNOWN


def is_atomic(session: EngineSession, part: Sequence[Statement], is_whole: bool) -> bool:
    """Return whether consecutive statements of a script with client objects share a transaction."""
    compatibility = session.compatibility
    if not compatibility.keeps_earlier_work:
        return is_whole

    roots = [statement.tree for statement in part]
    if any(isinstance(root, tree.Write) and root.resolution == "FAIL" for root in roots):
        return False  # a transaction would refuse it
    if is_whole and not compatibility.runs_client_scripts_singly:
        return True
    return any(statement.is_temporary or statement.verb in ("ALTER", "DROP") for statement in part)


def _run(
    session: EngineSession,
    statements: Sequence[Statement],
    options: CallOptions,
    progress: ScriptPosition,
) -> Flow[None]:
    """Run a script on the server.

    If the script has a BEGIN without a COMMIT, the statements from that BEGIN onwards run in a
    transaction that stays open.
    """
    begin = _open_begin(statements)
    closed = statements[:begin]
    _check_allowed(statements[: begin + 1])
    if closed:
        yield from admit_write(session, *closed)  # in a script, even queries run on every node

    for is_vacuum, part in groupby(closed, lambda statement: statement.verb == "VACUUM"):
        if is_vacuum:
            for statement in part:
                yield from progress.run_alone(_vacuum(session, statement, options))
        else:
            yield from _apply(session, list(part), options, progress)

    stop = progress.done + len(statements) - begin
    while progress.done < stop:
        yield from run_next(session, progress, stop, options)
        if session.transaction is None:
            # After a ROLLBACK, `execute` might begin a transaction that is never committed.
            yield from _run(session, progress.statements[progress.done : stop], options, progress)
            return


def _open_begin(statements: Sequence[Statement]) -> int:
    """Return the index of a BEGIN with no later COMMIT, or `len(statements)` if there is none."""
    begin = len(statements)
    for index, statement in enumerate(statements):
        if statement.verb == "BEGIN":
            begin = index
        elif statement.verb in ("COMMIT", "END"):
            begin = len(statements)
    return begin


def _apply(
    session: EngineSession,
    statements: Sequence[Statement],
    options: CallOptions,
    progress: ScriptPosition,
) -> Flow[None]:
    """Handle emulated PRAGMAs in the client, and send the remaining statements to the server."""
    kept: list[Statement] = []
    settings: list[Set[str]] = []  # the PRAGMAs enabled for each kept statement
    positions: list[int] = []  # where each kept statement is in the script
    in_transaction = False
    # As in a transaction, either of these ends a pause. See `pause_foreign_keys`.
    has_uncommitted_pause = False
    has_pending_on = False

    def record_failure(index: int) -> None:
        # The driver's own statements, before and after the script, have no position in it.
        if index < len(positions) and positions[index] >= progress.done:
            progress.failed = positions[index]

    def send_before_toggle(value: str, position: int) -> Flow[None]:
        if kept and (yield from _toggles_foreign_keys(session, kept, value)):
            yield from _send(session, kept, settings, options, record_failure)
            progress.advance(position)
            kept.clear()
            settings.clear()
            positions.clear()

    stop = progress.done + len(statements)
    deferral = take_deferral(session)
    try:
        for position, statement in enumerate(
            (*deferral, *statements), progress.done - len(deferral)
        ):
            if statement.verb in ("BEGIN", "COMMIT", "END"):
                in_transaction = statement.verb == "BEGIN"
                match statement.tree:
                    case tree.Begin("IMMEDIATE" | "EXCLUSIVE") if session.state.is_exclusive:
                        yield from hold_exclusive_lock(session)
                if has_pending_on and session.state.has_paused_foreign_keys:
                    yield from send_before_toggle("1", position + 1)
                    session.state.resume_foreign_keys()
                    if not kept:
                        progress.advance(position + 1)
                has_pending_on = False
                continue

            if pragma_name(statement) == "foreign_keys" and (value := requested_setting(statement)):
                if in_transaction:
                    has_pending_on = value != "0"
                    if value == "0" and pause_foreign_keys(session):
                        has_uncommitted_pause = True
                    continue
                yield from send_before_toggle(value, position)

            if (yield from _handle_pragma(session, statement, options)):
                continue

            refuse(statement)
            sent, _ = drop_returning(statement, [])
            if sent.has_emulated_table and sent.kind is StatementKind.READ:
                with in_autocommit_mode(session):
                    sent = yield from with_pragma_rows(
                        session, sent, [()], options, execute_with_state
                    )
            kept.append(apply_settings(session, sent))
            settings.append(session.state.settings)
            positions.append(position)

        if kept:
            yield from _send(session, kept, settings, options, record_failure)
        progress.advance(stop)
    except BaseException:
        if has_uncommitted_pause:
            session.state.resume_foreign_keys()
        raise


def _handle_pragma(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[bool]:
    """Handle a PRAGMA that the server need not see. Return False for any other statement."""
    if statement.kind is not StatementKind.PRAGMA:
        return False
    if pragma_kind(statement) is PragmaKind.READ:
        return True  # scripts discard results
    return (yield from accept_setting(session, statement, options))


def _toggles_foreign_keys(
    session: EngineSession, earlier: Sequence[Statement], value: str
) -> Flow[bool]:
    """Return whether `PRAGMA foreign_keys = value` would switch enforcement on or off.

    The value is compared with the setting that the `earlier` statements run with.
    """
    yield from current_schema(session)  # it has the default setting
    if session.foreign_keys is False:
        return value != "0"

    was_off = yield from needs_foreign_keys_off(session, session.transaction, earlier)
    turns_off = value == "0"
    return was_off != turns_off


def _send(
    session: EngineSession,
    kept: Sequence[Statement],
    settings: Sequence[Set[str]],
    options: CallOptions,
    on_failure: Callable[[int], None],
    export: Set[str] = frozenset(),
) -> Flow[None]:
    """Send statements in one request, disabling foreign keys if necessary.

    `settings` lists the PRAGMAs enabled for each statement. If the server reports which statement
    has failed, `on_failure` is called with its index. `export` has the tables of an export of rows
    that has failed with foreign keys on, perhaps only because a child precedes its parent.
    """
    if (yield from can_skip(session, kept, options.timeout)):
        return
    yield from _check_logged(session, kept)

    has_foreign_keys_off = bool(export) or (
        yield from needs_foreign_keys_off(session, session.transaction, kept)
    )
    foreign_keys = False if has_foreign_keys_off else None
    options = replace(options, queue=False, wait=False, foreign_keys=foreign_keys)
    if has_foreign_keys_off:
        session.note_skipped_action()

    checks = []
    if export:
        names = [quote_string(table) for table in export]
        checks = [parse(check_related_keys(names, names))]
    elif (
        has_foreign_keys_off
        and session.state.foreign_keys is None
        and session.foreign_keys is not False
        and not session.mode.writer_mode.assumes_foreign_keys_off
    ):
        # The application did not disable foreign keys, so check them after loading the dump.
        tables = map(quote_string, filled_before_parents(kept))
        checks = [parse(check_foreign_keys(table)) for table in tables]

    flow = write_script(session, [*kept, *checks], options, settings, on_failure)
    try:
        yield from classify_script_error(session, kept, flow)
        return
    except RandomRowsError:
        if checks or not all(map(_is_same_in_transaction, repeat(session), kept, settings)):
            raise
    except DatabaseError as error:
        raise_violation(str(error))
        is_orphan = error.sqlite_errorname == "SQLITE_CONSTRAINT_FOREIGNKEY"
        if is_orphan and not has_foreign_keys_off and session.state.foreign_keys is None:
            schema = yield from current_schema(session)
            if schema is not None and (export := filled_by_export(kept, schema)):
                return (yield from _send(session, kept, settings, options, on_failure, export))
        raise

    # Nothing was applied. A transaction can read the rows, and give each its own random value.
    yield from _run_in_transaction(session, kept, options)


def _check_logged(session: EngineSession, statements: Sequence[Statement]) -> Flow[None]:
    """Raise NotSupportedError for an integrity check or a view that must stay out of the Raft log."""
    known = session.database.schema_cache.schema or Schema()
    queries = (statement for statement in statements if statement.kind is StatementKind.READ)
    has_checks = any(statement.is_dml and checked_index(statement, []) for statement in statements)
    if not (has_checks or any(may_read_view(query.tree, known) for query in queries)):
        return

    session.database.schema_cache.mark_possibly_stale()  # another client may have changed a view
    logged = LoggedScript((yield from current_schema(session)) or Schema())
    for statement in statements:
        logged.add(statement)


def _is_same_in_transaction(
    session: EngineSession, statement: Statement, settings: Set[str]
) -> bool:
    """Return whether `_run_in_transaction` gives a statement the effect that it has in a script."""
    if statement.calls_state or depends_on_settings(statement, settings):
        return False
    if (RECURSION in settings) != (RECURSION in session.state.settings):
        return False
    if statement.kind is StatementKind.READ:
        return not statement.may_write  # a commit does not include queries
    return statement.kind in _OF_TRANSACTIONS or has_trait(statement, Trait.BUFFERED)


def _run_in_transaction(
    session: EngineSession, statements: Sequence[Statement], options: CallOptions
) -> Flow[None]:
    """Run a request's statements in a transaction that other threads and tasks cannot join."""
    statement_options = replace(options, foreign_keys=None)

    def run(transaction: Transaction) -> Flow[None]:
        yield from transaction.lock_policy.before_script()

        # By itself, a transaction might turn them off only at DROP TABLE, after a cascade.
        if options.foreign_keys is False:
            transaction.log.foreign_keys.turn_off()

        for statement in statements:
            if statement.is_legacy_alter:
                yield from rename_in(transaction, statement, statement_options)
            elif statement.kind is not StatementKind.EMPTY:
                yield from execute_in(session, transaction, statement, [()], statement_options)

    try:
        yield from in_own_transaction(session, run, is_hidden=True)
    finally:
        session.state.forget()


def _vacuum(session: EngineSession, statement: Statement, options: CallOptions) -> Flow[None]:
    refuse(statement)
    prepared = prepare(session, plan(statement, None), [()], options)
    yield from change_database(session, prepared, options)


def _check_allowed(statements: Sequence[Statement]) -> None:
    """Reject placeholders, nested BEGIN, VACUUM in a transaction, ROLLBACK and savepoints."""
    in_transaction = False
    for statement in statements:
        if statement.placeholders.count:
            raise ProgrammingError(
                "executescript() takes no parameters: use execute() for statements with "
                "placeholders"
            )

        if statement.verb == "BEGIN" and in_transaction:
            raise OperationalError("cannot start a transaction within a transaction")
        if statement.verb in ("BEGIN", "COMMIT", "END"):
            in_transaction = statement.verb == "BEGIN"
        elif statement.verb == "VACUUM" and in_transaction:
            raise OperationalError("cannot VACUUM from within a transaction")
        elif statement.kind is StatementKind.CONTROL:
            raise NotSupportedError(
                f"{statement.verb} cannot be used in a script, which runs as one transaction: run "
                "it with execute()"
            )
