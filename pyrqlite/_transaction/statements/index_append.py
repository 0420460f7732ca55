"""Skip the dry run of an INSERT that appends documents to an FTS5 index.

Once a `SearchInsert` has succeeded, it can fail only on a duplicate rowid. Its dry run also reads
the largest rowid, so that a *series* of repetitions with higher rowids is known to succeed. Each is
logged as if it had been part of that dry run, and is validated in the same way.

rule                                                without it

Any other write to the index ends the series,       The largest rowid could be wrong.
including a trigger's write and DDL.

The state is kept on the logged write.              ROLLBACK TO could restore higher rowids
                                                    unnoticed.

The largest rowid is read again after the lock      Another writer's row would cause a conflict
has lapsed.                                         instead of an IntegrityError.

It is also read again after the previous append     A duplicate would count as valid at the later
has been revalidated.                               time. After ROLLBACK TO, nothing would find it.

A skipped dry run yields.                           An asyncio loop would starve other tasks.
"""

from __future__ import annotations

from typing import NamedTuple

from pyrqlite._database.delivery.dry_run import DryRun
from pyrqlite._database.prepare import Prepared
from pyrqlite._plan.effects.search_inserts import SearchInsert, search_insert
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import writes_virtual_table
from pyrqlite._transaction.log.log_entries import AppendState, Write, last_write_to
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow, Sleep


class Append(NamedTuple):
    """A `SearchInsert` with the rowids that its parameters give."""

    insert: SearchInsert
    rowids: list[int]


def as_append(prepared: Prepared) -> Append | None:
    """Return the write as an append, or None if it always needs a dry run."""
    if not writes_virtual_table(prepared.completed.statement, prepared.schema):
        return None  # without parsing the frozen statement

    insert = search_insert(prepared.frozen, prepared.schema)
    if insert is None:
        return None

    rowids = []
    for row in prepared.rows:
        for operand in insert.rowids:
            rowid = operand.value(row)
            if type(rowid) is not int:
                return None
            rowids.append(rowid)

    if insert.unique_table and len(set(rowids)) < len(rowids):
        return None
    return Append(insert, rowids)


def run_append(transaction: Transaction, write: Write, append: Append) -> Flow[DryRun]:
    """Return the result of an append's dry run, without a request if it continues a series."""
    insert = append.insert
    ticket = transaction.lock.ticket_id

    previous = last_write_to(insert.tables, reversed(transaction.log.writes))
    if previous is not None and _continues(previous, write, append, ticket):
        largest = max(append.rowids) if insert.unique_table else None
        write.mark_append(AppendState(insert, largest, previous.time, ticket))
        clock = WireResult([], [], [[previous.time]])
        result = WireResult(None, [], [], rows_affected=insert.rowcount * write.runs)

        yield Sleep(0)
        return DryRun(clock, [result])

    statements = list(write.wire_statements)
    if insert.unique_table:
        statements.append(f"SELECT max(rowid) FROM main.{quote_name(insert.unique_table)}")

    run = yield from transaction.run_after_writes(statements, runs=write.runs)
    if run.results[-1].error is None:
        largest = run.results[-1].values[0][0] if insert.unique_table else None
        write.mark_append(AppendState(insert, largest, run.time, ticket))
    return run


def _continues(previous: Write, write: Write, append: Append, ticket: int | None) -> bool:
    """Return whether the success of the previous write to the index implies that `write` succeeds."""
    state = previous.append_state
    if state is None or previous.plan.statement.text != write.plan.statement.text:
        return False
    if state.largest_rowid is None:
        return True

    is_current = state.ticket == ticket and state.time == previous.time
    return is_current and min(append.rowids) > state.largest_rowid
