"""Count the rows that triggers and foreign keys change, in a dry run that a write needs anyway."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._engine.dry_run import DryRun
from pyrqlite._engine.session import Session
from pyrqlite._engine.transaction.rowids import BEGIN_TRIAL, END_TRIAL
from pyrqlite._engine.transaction.steps import ObservedRows, Write
from pyrqlite._engine.transaction.transaction import Transaction
from pyrqlite._plan.plan import WritePlan
from pyrqlite._protocol.messages import Result, first_error
from pyrqlite._transport.io import Flow

_TOTAL = "SELECT total_changes()"


def needs_count(session: Session, write: Write, plan: WritePlan) -> bool:
    """Return whether to count. Only with the lock of `sqlite3` does validating the count add no conflicts."""
    if not session.mode.like_sqlite3 or session.state.total_changes is None or plan.schema is None:
        return False
    if not (write.is_dml and write.has_known_tables and plan.counts.has_side_effects):
        return False
    # A virtual table writes some of its rows only at the commit.
    tables = map(plan.schema.table, write.access.written)
    return not any(table and table.kind == "virtual" for table in tables)


def run_and_count(transaction: Transaction, write: Write) -> Flow[DryRun]:
    """Return the dry run of a write. If it succeeds, set its `total_changes`, which the commit validates."""
    items = [BEGIN_TRIAL, _TOTAL, *write.items, *END_TRIAL, _TOTAL]
    found = yield from transaction.run_after_writes(items)
    if first_error(found.results) is None:
        trial = write.observation(found.time, items, _increase, found.results, follows_writes=True)
        write.trials += (trial,)
        transaction.history.observe(trial)
        [(write.total_changes,)] = _increase(found.results)
    return found._replace(results=found.results[2 : 2 + len(write.items)])


def _increase(results: Sequence[Result]) -> ObservedRows:
    return [(results[-1].check().values[0][0] - results[1].values[0][0],)]
