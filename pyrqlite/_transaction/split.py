"""Run the two halves of a split write. The query is a read like any other, so the commit validates it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext

from pyrqlite._database.prepare import Rows
from pyrqlite._database.session import Outcome, Session
from pyrqlite._plan.counts import changing_call
from pyrqlite._plan.covers import NeedsServer, Row
from pyrqlite._plan.packing.bulk_insert import too_large
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.provisional import check_use
from pyrqlite._plan.split import NullInKey, Split
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.digest import size_of
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.io import Flow

# Runs a statement in the transaction, once for each row of values.
Run = Callable[[Statement, Rows], Flow[Outcome]]


def run_split(
    session: Session, transaction: Transaction | None, split: Split, rows: Rows, run: Run
) -> Flow[Outcome]:
    """Run a write for each row of values, all or nothing. Raises NeedsServer; then nothing is written.

    Only an INSERT of values that reads no table needs no transaction.
    """
    original = WritePlan.of(split.statement, split.schema)
    if split.statement.calls_state and (
        name := changing_call(split.statement, original.calls, original.counts, len(rows))
    ):
        raise NeedsServer(f"it changes {name}() from row to row")
    if transaction is not None and transaction.log.provisional:
        check_use(original, transaction.log.provisional)
    if len(rows) == 1 or split.is_of_values:
        constants = []
        for values in rows:
            write, bound = yield from _constants(session, transaction, split, values, run)
            constants.append(bound)
        return (yield from run(write, constants))
    assert transaction is not None
    total = Outcome(rowcount=0, total_changes=0)
    with transaction.all_or_nothing():
        for values in rows:
            write, bound = yield from _constants(session, transaction, split, values, run)
            _add(total, (yield from run(write, [bound])))
    return total


def _constants(
    session: Session, transaction: Transaction | None, split: Split, values: Row, run: Run
) -> Flow[tuple[Statement, Row]]:
    """Run the query, and return the write of its rows with the values for that."""
    with transaction.validating_reads() if transaction else nullcontext():
        found = yield from run(split.query, [split.query_values(values)])
    rows: Sequence[Row] = found.rows
    if size_of(rows) > session.options.max_request_bytes:
        raise too_large(session.options.max_request_bytes)
    packs_reals = session.database.capabilities.has_exact_json_reals
    try:
        return split.write(values, rows, len(found.columns or ()), packs_reals=packs_reals)
    except NullInKey:
        return (yield from _constants(session, transaction, split.by_rowid, values, run))


def _add(total: Outcome, outcome: Outcome) -> None:
    """Add the outcome of one more run."""
    total.rowcount = -1 if outcome.rowcount < 0 else total.rowcount + outcome.rowcount
    total.changes = outcome.changes
    if total.total_changes is None or outcome.total_changes is None:
        total.total_changes = None
    else:
        total.total_changes += outcome.total_changes
    if outcome.lastrowid is not None or outcome.pending_rowid is not None:
        total.lastrowid, total.pending_rowid = outcome.lastrowid, outcome.pending_rowid
