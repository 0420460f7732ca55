"""Add writes to a transaction. Their results come from the workspace or a dry run; the commit applies them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from pyrqlite._database.batch import Batch, make_batch
from pyrqlite._database.outcome import PendingRowid
from pyrqlite._database.prepare import Prepared, Rows, prepare
from pyrqlite._database.request import SqlRequest
from pyrqlite._database.reservations import KeyedRows, KeyTakenError, check_key_taken
from pyrqlite._database.schema import schema_from_results
from pyrqlite._database.send_write import MOST_PREPARATIONS
from pyrqlite._database.session import CallOptions, Outcome, Session
from pyrqlite._plan.counts import NO_ROWID, set_rowid
from pyrqlite._plan.covers import NeedsServer
from pyrqlite._plan.packing.returning import makes_key
from pyrqlite._plan.plan import Plan, WritePlan
from pyrqlite._plan.provisional import check_use
from pyrqlite._protocol.messages import Result, item
from pyrqlite._sql.schema import SCHEMA_QUERIES
from pyrqlite._sql.statement import StatementKind
from pyrqlite._transaction.digest import Told
from pyrqlite._transaction.keys import assume_free, choose_keys
from pyrqlite._transaction.sandboxed import define_locally, write_locally
from pyrqlite._transaction.steps import BEGIN_UNDONE, END_UNDONE, Step, Write
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.io import Flow
from pyrqlite.errors import DatabaseError, IntegrityError, NotSupportedError, ProgrammingError


def write_in(
    session: Session,
    transaction: Transaction,
    plan: WritePlan,
    rows: Rows,
    options: CallOptions,
) -> Flow[Outcome]:
    """Add a write to the transaction, and return its result. It is run once for each of the `rows`.

    If the statement fails, or changes fewer rows than expected, perhaps another client has changed what the
    transaction has read. Then this conflict is the error that the application has to know of.
    """
    if plan.resolution == "FAIL":
        raise NotSupportedError(
            "OR FAIL keeps what was done before the failure, which no commit can repeat: use OR ABORT, or an "
            "autocommit connection"
        )
    if not rows:
        return Outcome(rowcount=0)
    check_use(plan, transaction.log.provisional)
    for _ in range(MOST_PREPARATIONS):
        keyed = yield from choose_keys(session, transaction, plan, rows)
        try:
            outcome = yield from _attempt(session, transaction, plan, keyed, options)
            break
        except KeyTakenError as taken:
            failure = taken.error
            session.database.row_keys.clear()
            transaction.log.keys.forget_last()
        except IntegrityError:
            yield from transaction.check_consistent()
            raise
    else:
        raise failure
    if keyed.keys:
        assume_free(session, transaction, plan, keyed.keys)
    transaction.log.add_provisional(plan)
    if 0 <= outcome.rowcount < len(rows):
        yield from transaction.check_consistent()
    return outcome


def is_deferrable(session: Session, plan: Plan) -> bool:
    """Return whether a statement copies rows in a migration, so that dry runs may leave it out."""
    return (
        session.is_migrating
        and isinstance(plan, WritePlan)
        and plan.copies_rows
        and plan.access.wide.has_known_tables
    )


def _attempt(
    session: Session,
    transaction: Transaction,
    original: WritePlan,
    keyed: KeyedRows,
    options: CallOptions,
) -> Flow[Outcome]:
    """Add a write by the cheapest way to its result: the workspace, or a dry run."""
    statement, schema = keyed.plan.statement, keyed.plan.schema
    prepared = prepare(session, keyed.plan, keyed.rows, options, constant=True)
    write = Write(
        original.statement.text,
        prepared.completed.access_for(prepared.given),
        has_result=not session.is_pipelined,
        definition=statement if statement.kind is StatementKind.DEFINITION else None,
        is_dml=statement.kind is StatementKind.WRITE,
        own_key=keyed.column,
        key_changes=keyed.plan.key_changes.bind(keyed.rows, keyed.keys),
        is_ordinary=original.is_ordinary,
        is_volatile=prepared.completed.is_volatile or not options.freeze,
        steady_table=original.steady_table if options.freeze else None,
        changed=keyed.plan.changed_columns,
        schema=schema,
    )
    write.has_missed_rows = write.changes_schema and bool(transaction.log.deferred)
    if is_deferrable(session, original):
        transaction.log.defer(write)
    if write.has_result:
        try:
            if write.is_dml:
                return (
                    yield from write_locally(session, transaction, write, prepared, options, keyed)
                )
            return (yield from define_locally(session, transaction, write, prepared))
        except NeedsServer as reason:
            transaction.dry_runs.set_cause(write.statement, reason, write.access)
    return (yield from _run_write(session, transaction, write, prepared, options, keyed))


# Dry runs


def _run_write(
    session: Session,
    transaction: Transaction,
    write: Write,
    prepared: Prepared,
    options: CallOptions,
    keyed: KeyedRows,
) -> Flow[Outcome]:
    """Add a write with the result of a dry run."""
    statement, schema = prepared.statement, prepared.schema
    try:
        batch = yield from make_batch(session, prepared, options, keyed.unkeyed)
    except ProgrammingError:
        # The table of its RETURNING is missing. The server has to say so: then the commit validates that.
        write.items = [item(statement.without_returning, prepared.values)]
        yield from _run(session, transaction, write, Batch([*write.items]).outcome, keyed, False)
        raise
    write.items = batch.items
    is_copy = keyed.plan.copies_rows and not batch.returns_rows
    has_primary_key = makes_key(statement, schema)

    def read_result(results: Sequence[Result]) -> Outcome:
        outcome = batch.outcome(results)
        is_copied = is_copy and outcome.rowcount > 1
        # If SQLite makes the key at the commit, it may be another one than in the dry run.
        return outcome if has_primary_key and not is_copied else replace(outcome, lastrowid=None)

    # Of many rows no key is shown, so it does not matter who makes them.
    is_certain = keyed.plan.is_certain(has_own_keys=bool(keyed.keys) or not prepared.is_single)
    outcome = yield from _run(session, transaction, write, read_result, keyed, is_certain)
    transaction.add(write)
    return outcome


def _run(
    session: Session,
    transaction: Transaction,
    write: Write,
    read_results: Callable[[Sequence[Result]], Outcome],
    keyed: KeyedRows,
    is_certain: bool,
) -> Flow[Outcome]:
    """Run a write after the earlier ones, note its result in it, and return its outcome.

    If it `is_certain`, each successful run has the same result. In a pipeline it is not run. After DDL the same
    request also asks for the new schema.
    """
    if not write.has_result:
        return Outcome()
    log, request = transaction.log, SqlRequest()
    own = request.extend(write.items)
    described = request.extend(SCHEMA_QUERIES if write.changes_schema else ())
    found = yield from transaction.run_after_writes(request.items)
    results, read = found.results[own], partial(_rows_of, read_results)
    try:
        outcome = read_results(results)
    except DatabaseError as error:
        check_key_taken(keyed, error)
        items = write.items[: len(results)]  # a dry run ends with the statement that fails
        failed = Step(write.statement, write.access, items, read, read(results), found.time, True)
        log.add_error(failed, error)
        raise
    write.read, write.told, write.time, write.follows_writes = read, read(results), found.time, True
    write.is_repeatable = not (outcome.rows and log.returns_volatile(write))
    if not is_certain:
        log.add_result(write)
    elif write.is_dml:
        log.assume(write, write.access.wide)
    if answers := found.results[described]:
        previous = transaction.schema or session.database.schema_cache.schema
        write.schema_after = schema_from_results(answers, previous)
    return outcome


def find_rowid(
    session: Session, transaction: Transaction | None, pending: PendingRowid
) -> Flow[None]:
    """Resolve a rowid if its write is part of the open transaction, and have the commit validate it."""
    if pending.is_known or transaction is None or not transaction.is_open or session.is_pipelined:
        return
    log = transaction.log
    place = next((n for n, each in enumerate(log.writes) if each.rowid is pending), None)
    if place is None:
        return
    transaction.check_usable()
    write = log.writes[place]
    if write.is_deferred:
        log.deferred.end()
    request = SqlRequest()
    request.extend([BEGIN_UNDONE, *set_rowid()])
    own = request.extend(write.items)
    request.extend([*END_UNDONE, "SELECT last_insert_rowid()"])
    found = yield from transaction.run_after_writes(request.items, log.writes[:place])
    for result in found.results[own]:
        if result.error is not None:
            yield from transaction.abort(error := write.failure(result.error))
            raise error
    told = _last_row(found.results)
    step = Step(write.statement, write.access, request.items, _last_row, told, found.time, True)
    write.rowid_step = step
    log.add_result(step, is_wide=True)
    if transaction.shows_one_state():
        yield from transaction.abort_on_conflict(transaction.check_consistent())
    [(rowid,)] = told
    pending.resolve(None if rowid == NO_ROWID else rowid)


def _last_row(results: Sequence[Result]) -> Told:
    return [tuple(results[-1].check().values[0])]


def _rows_of(
    read_results: Callable[[Sequence[Result]], Outcome], results: Sequence[Result]
) -> Told:
    """Return the result of a write, or its error, in the form of rows."""
    try:
        outcome = read_results(results)
    except DatabaseError as error:
        return [(str(error),)]
    return [(outcome.rowcount, outcome.lastrowid), *outcome.rows]
