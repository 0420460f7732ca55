"""Add writes to a transaction. Their results come from the workspace or a dry run; the commit applies them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from pyrqlite._engine.batch import Batch, make_batch
from pyrqlite._engine.key_reservation import KeyedRows, KeyTakenError, check_key_taken
from pyrqlite._engine.prepare import Prepared, Rows, prepare
from pyrqlite._engine.schema import schema_from_results
from pyrqlite._engine.send_write import MOST_PREPARATIONS
from pyrqlite._engine.session import CallOptions, Outcome, Session
from pyrqlite._engine.transaction.keys import assume_free, choose_keys
from pyrqlite._engine.transaction.premises import Premise
from pyrqlite._engine.transaction.steps import ObservedRows, Write
from pyrqlite._engine.transaction.total_changes import needs_count, run_and_count
from pyrqlite._engine.transaction.transaction import Transaction
from pyrqlite._engine.transaction.workspace.execute import define_locally, write_locally
from pyrqlite._plan.plan import Plan, WritePlan
from pyrqlite._plan.returning import makes_key
from pyrqlite._plan.unchecked_keys import statement_checks
from pyrqlite._plan.workspace.covers import NeedsServer
from pyrqlite._protocol.messages import Result, item
from pyrqlite._protocol.without_foreign_keys import raise_violation
from pyrqlite._sql.schema import SCHEMA_QUERIES
from pyrqlite._sql.statement import StatementKind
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
    transaction.history.provisional.check(plan, rows)
    for _ in range(MOST_PREPARATIONS):
        keyed = yield from choose_keys(session, transaction, plan, rows)
        try:
            outcome = yield from _attempt(session, transaction, plan, keyed, options)
            break
        except KeyTakenError as taken:
            failure = taken.error
            session.database.row_keys.clear()
            transaction.history.keys.forget_last()
        except IntegrityError:
            yield from transaction.check_consistent()
            raise
    else:
        raise failure
    if keyed.keys:
        assume_free(session, transaction, plan, keyed.keys)
    transaction.history.note_provisional(plan, rows)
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
    find_access = partial(prepared.completed.access_for, prepared.given)
    write = Write(
        original.statement.text,
        (),
        find_access,
        find_access(schema),
        is_observed=not session.is_pipelined,
        definition=statement if statement.kind is StatementKind.DEFINITION else None,
        is_dml=statement.kind is StatementKind.WRITE,
        own_key=keyed.column,
        key_changes=keyed.plan.key_changes.bind(keyed.rows, keyed.keys),
        is_ordinary=original.is_ordinary,
        is_volatile=prepared.completed.is_volatile or not options.freeze,
        steady_table=original.steady_table if options.freeze else None,
        changed=keyed.plan.changed_columns,
        schema=schema,
        unchecked_tables=original.unchecked_tables,
    )
    write.has_missed_rows = write.changes_schema and bool(transaction.history.deferred)
    if is_deferrable(session, original):
        transaction.history.defer(write)
        if transaction.history.changes_schema:
            write.find_access = lambda _: write.access  # the server's schemas lack its tables
    if write.is_observed:
        try:
            if write.is_dml:
                return (
                    yield from write_locally(session, transaction, write, prepared, options, keyed)
                )
            return (yield from define_locally(session, transaction, write, prepared))
        except NeedsServer as reason:
            transaction.dry_runs.note_cause(write.statement, reason, write.access)
    # Of many rows no key is shown, so it does not matter who makes them.
    write.is_certain = keyed.plan.is_certain(
        has_own_keys=bool(keyed.keys) or not prepared.is_single
    )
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
        yield from _run(session, transaction, write, Batch([*write.items]).outcome, keyed)
        raise
    write.items = batch.items
    is_copy = keyed.plan.copies_rows and not batch.returns_rows
    has_primary_key = makes_key(statement, schema)

    def read_result(results: Sequence[Result]) -> Outcome:
        outcome = batch.outcome(results)
        is_copied = is_copy and outcome.rowcount > 1
        # If SQLite makes the key at the commit, it may be another one than in the dry run.
        return outcome if has_primary_key and not is_copied else replace(outcome, lastrowid=None)

    outcome = yield from _run(session, transaction, write, read_result, keyed)
    transaction.add(write)
    return outcome


def _run(
    session: Session,
    transaction: Transaction,
    write: Write,
    read_results: Callable[[Sequence[Result]], Outcome],
    keyed: KeyedRows,
) -> Flow[Outcome]:
    """Run a write after the earlier ones, note its result in it, and return its outcome.

    In a pipeline it is not run. After DDL the same request also asks for the new schema.
    """
    if not write.is_observed:
        return Outcome()
    has_keys_off = transaction.history.has_keys_off
    checks = [] if has_keys_off else statement_checks(write.unchecked_tables, write.schema)
    items = [*write.items, *checks]
    asked = SCHEMA_QUERIES if write.changes_schema else ()
    if not checks and needs_count(session, write, keyed.plan):
        found = yield from run_and_count(transaction, write)
    else:
        found = yield from transaction.run_after_writes([*items, *asked])
    own, others = found.results[: len(items)], found.results[len(items) :]
    read_results = partial(_after_checks, read_results, len(write.items))
    read = partial(_rows_of, read_results)
    observation = write.observation(found.time, write.items, read, own, follows_writes=True)
    try:
        outcome = read_results(own)
    except DatabaseError as error:
        check_key_taken(keyed, error)
        observation.items = items[: len(own)]  # a dry run ends with the statement that fails
        transaction.history.add_error(observation, error)
        raise
    observation.is_volatile = bool(outcome.rows) and transaction.history.returns_volatile(write)
    if not write.is_certain:
        transaction.history.observe(observation)
    elif write.is_dml:
        transaction.history.assume(Premise(None, needs_dry_run=True), write.access.wide, found.time)
    previous = transaction.schema or session.database.schema_cache.schema
    write.schema_after = schema_from_results(others, previous) if others else None
    write.result = observation
    return outcome


def _after_checks(
    read_results: Callable[[Sequence[Result]], Outcome], count: int, results: Sequence[Result]
) -> Outcome:
    """Return the outcome of the first `count` results, unless a check of foreign keys after them has failed."""
    for result in results[count:]:
        raise_violation(result.error or "")
        result.check()
    return read_results(results[:count])


def _rows_of(
    read_results: Callable[[Sequence[Result]], Outcome], results: Sequence[Result]
) -> ObservedRows:
    """Return the result of a write, or its error, in the form of rows."""
    try:
        outcome = read_results(results)
    except DatabaseError as error:
        return [(str(error),)]
    return [(outcome.rowcount, outcome.lastrowid), *outcome.rows]
