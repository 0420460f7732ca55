"""Run a prepared statement in the workspace, and turn its result into an outcome."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from pyrqlite._engine.batch import Batch, make_batch
from pyrqlite._engine.key_reservation import KeyedRows, check_key_taken
from pyrqlite._engine.outcome import PendingRowid
from pyrqlite._engine.prepare import Prepared
from pyrqlite._engine.session import CallOptions, Outcome, Session
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.steps import Observation, Write
from pyrqlite._engine.transaction.total_changes import needs_count
from pyrqlite._engine.transaction.transaction import Transaction
from pyrqlite._engine.transaction.workspace.journal import Run
from pyrqlite._engine.transaction.workspace.workspace import Workspace
from pyrqlite._plan.access import DEFINITION, Access, FindAccess
from pyrqlite._plan.overrides import used_override
from pyrqlite._plan.plan import Plan, ReadPlan
from pyrqlite._plan.workspace.covers import NeedsServer
from pyrqlite._plan.workspace.old_servers import check_for_old_server
from pyrqlite._plan.workspace.plan import Shows, WorkspacePlan, plan_on_new_tables
from pyrqlite._protocol.errors import statement_error
from pyrqlite._protocol.messages import Result, item
from pyrqlite._transport.io import Flow

if TYPE_CHECKING:
    from pyrqlite._engine.transaction.workspace.sandbox import Attempt

# For more rows of `executemany`, one dry run is faster than a look at each.
_MOST_RUNS = 2000


def read_locally(
    transaction: Transaction, prepared: Prepared, access: Access, options: CallOptions
) -> Flow[tuple[Outcome, int]]:
    """Return the rows of a query after the transaction's writes, and their time. Raises NeedsServer.

    At READ COMMITTED the caller decides what is validated.
    """
    workspace, plan = yield from _enter(transaction, prepared)
    is_serializable = transaction.history.isolation is Isolation.SERIALIZABLE
    observation = _observation(workspace, prepared, access) if is_serializable else None
    # Who has waited for a lock has to see what its last holder has written.
    is_current = prepared.original.locks or not is_serializable
    attempt = yield from _run(
        transaction, workspace, Run(plan, prepared.rows, observation), options, is_current
    )
    return Outcome(attempt.columns, attempt.rows, len(attempt.rows)), workspace.time or 0


def write_locally(
    session: Session,
    transaction: Transaction,
    write: Write,
    prepared: Prepared,
    options: CallOptions,
    keyed: KeyedRows,
) -> Flow[Outcome]:
    """Add a write with its result in the workspace. Raises NeedsServer, and the write's own error."""
    if prepared.is_single:
        transaction.dry_runs.add_values(prepared.rows[0])
    workspace, plan = yield from _enter(transaction, prepared)
    if not plan.counts_all and needs_count(session, write, keyed.plan):
        # The count tells how many rows its triggers have found.
        plan = replace(plan, shows=Shows.ROWS, counts_all=True)
    run = Run(
        plan, prepared.rows, _observation(workspace, prepared, write.access), keyed.keys or range(0)
    )
    workspace.keep_for_retry(write, run)
    is_certain = bool(keyed.keys) and plan.accepts_all(prepared.rows)
    if len(prepared.rows) > _MOST_RUNS and not is_certain:
        raise NeedsServer(f"it has more than {_MOST_RUNS} rows")
    if prepared.is_single:  # the commit need not return the rows again
        write.items = [item(prepared.statement.without_returning, prepared.values)]
    else:
        write.items = (yield from make_batch(session, prepared, options)).items
    if is_certain:
        workspace.put_off(run)
        count, changes = len(run.reserved), len(plan.plain_rows)
        outcome = Outcome(None, (), count, run.reserved[-1], None, changes, count, is_complete=True)
    else:
        is_current = transaction.history.isolation is not Isolation.SERIALIZABLE
        attempt = yield from _run(
            transaction, workspace, run, options, is_current and plan.shows is Shows.ROWS
        )
        if attempt.error is not None:
            error = statement_error(str(attempt.error))
            check_key_taken(keyed, error)
            raise error
        outcome = _outcome_of_write(attempt)
        write.may_read_clock = bool(run.readings)
        write.local_key = attempt.rowid if attempt.shows_next_key else None
    write.find_access = _find_access(workspace, prepared, write.access)
    write.is_local = write.is_ordinary = True
    transaction.add(write)
    return outcome


def define_locally(
    session: Session, transaction: Transaction, write: Write, prepared: Prepared
) -> Flow[Outcome]:
    """Add DDL that uses only tables which the transaction has made. Raises NeedsServer."""
    if write.definition is None or not prepared.is_single:
        raise NeedsServer("only the server can run it")
    if session.has_conflicted:  # perhaps since the server refuses this statement
        raise NeedsServer("the last transaction has had a conflict")
    workspace = transaction.workspace(prepared.schema)
    if workspace.overridden:  # it was planned without the transaction's own tables
        is_later = transaction.history.changes_schema
        schema = (yield from transaction.own_schema()) if is_later else workspace.schema
        _check_overrides(workspace, prepared.completed.of(write.definition, schema))
    workspace.raise_limits(transaction.dry_runs.rows)
    yield from transaction.abort_on_conflict(workspace.define(write.definition))
    write.items = [item(write.definition.text, prepared.values)]
    write.access, write.find_access = DEFINITION, lambda _: DEFINITION
    write.is_local = write.is_ordinary = write.is_certain = True
    write.is_volatile = False
    transaction.add(write)
    return Batch(write.items, counts_rows=False, makes_rowid=False).outcome(
        [Result(None, [], [], 0, 0, None)]
    )


def _enter(transaction: Transaction, prepared: Prepared) -> Flow[tuple[Workspace, WorkspacePlan]]:
    workspace, history = transaction.workspace(prepared.schema), transaction.history
    schema = (history.changes_schema and prepared.schema) or workspace.schema
    plan = prepared.completed.of(prepared.frozen, schema)
    _check_overrides(workspace, plan)
    if workspace.has_old_server:
        check_for_old_server(prepared.frozen.tree, schema, plan.used_names, prepared.rows)
    if not isinstance(plan.workspace, str):
        return workspace, plan.workspace
    if history.changes_schema and not history.has_pragma:  # ANALYZE would change the server's plans
        whole = yield from transaction.abort_on_conflict(workspace.whole_tables())
        if plan.access.wide.tables <= whole:
            return workspace, plan_on_new_tables(prepared.frozen, schema)
    raise NeedsServer(plan.workspace)


def _check_overrides(workspace: Workspace, plan: Plan) -> None:
    if name := used_override(plan, workspace.overridden):
        raise NeedsServer(f"an extension of the server has replaced {name}")


def _find_access(workspace: Workspace, prepared: Prepared, access: Access) -> FindAccess:
    if access.tables and workspace.schema.tables.keys().isdisjoint(access.tables):
        return lambda _: access  # the server's schemas lack its tables
    return partial(prepared.completed.access_for, prepared.given)


def _run(
    transaction: Transaction, workspace: Workspace, run: Run, options: CallOptions, is_current: bool
) -> Flow[Attempt]:
    read_options = options if transaction.accepts_follower() else None
    workspace.raise_limits(transaction.dry_runs.rows)
    return transaction.abort_on_conflict(
        workspace.run(run, is_current=is_current, read_options=read_options)
    )


def _observation(workspace: Workspace, prepared: Prepared, access: Access) -> Observation:
    plan = prepared.completed
    is_ordered = isinstance(plan, ReadPlan) and plan.is_ordered
    find_access = _find_access(workspace, prepared, access)
    return Observation.local(prepared.original.text, find_access, access, is_ordered=is_ordered)


def _outcome_of_write(attempt: Attempt) -> Outcome:
    return Outcome(
        attempt.columns or None,
        attempt.rows,
        attempt.count,
        lastrowid=attempt.rowid,
        pending_rowid=PendingRowid() if attempt.has_implicit_rowid else None,
        changes=attempt.changes,
        total_changes=attempt.total_changes if attempt.plan.counts_all else None,
        is_complete=True,
    )
