"""Keep a reader at its last snapshot after one of its results has changed.

A *reader* is a transaction that has neither written nor locked. Its results only have to be valid
at one time, which need not be the latest. So if validation fails, the reader stays at the last time
at which all its results were valid, as in SQLite's WAL mode. The server keeps no old rows, so each
later query must show that its data has not changed since that time.

rule                                                without it

The changed result remains possibly stale.          A later write or lock would not conflict.

A query depends on its whole tables, unless it      A result does not show which rows have stopped
looks up rows by primary key.                       matching, as after `SET parent = NULL`.

Reads from a follower or a replica, DDL and a       The versions would not show whether a result
restore end the snapshot.                           belongs to its time.

Only `Transaction.check_consistent` records a snapshot, so an implicit transaction has none.
"""

from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables import version_table
from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL, ConflictRange
from pyrqlite._transaction.log.log_entries import LoggedStatement, Source
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.validation.validate import validate
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import SerializationError


def validate_reader(session: Session, log: StatementLog) -> Flow[None]:
    """Raise SerializationError unless all results are valid now, or were at the last snapshot."""
    read_set = log.read_set

    # Rerunning the changed query could be slow, and would probably fail again.
    is_behind = read_set.snapshot.is_behind
    if is_behind and (yield from _stay_at_snapshot(session, log)):
        return

    try:
        yield from validate(session, log, None)
    except SerializationError:
        if is_behind or not (yield from _stay_at_snapshot(session, log)):
            raise
    else:
        read_set.record_snapshot(len(log.entries))


def _stay_at_snapshot(session: Session, log: StatementLog) -> Flow[bool]:
    """Add the newer results to the last snapshot. Return False if they may not belong to it."""
    snapshot = log.read_set.snapshot
    if not snapshot.time or log.compacted is not None or log.has_read_follower:
        return False
    if log.schema.has_changed or len(log.schema.versions) > 1:
        return False

    # Other tasks may add entries while the request below is in flight.
    entries = len(log.entries)
    conflict_ranges = {WRITES_ALL}
    latest = snapshot.time
    for entry in log.entries[snapshot.entries :]:
        if isinstance(entry, LoggedStatement):
            is_restored = entry.time < snapshot.time
            if is_restored or entry.source is not Source.COMMITTED:
                return False
            conflict_ranges |= _ranges_at_any_time(entry)
            latest = max(latest, entry.time)

    if latest > snapshot.time:
        changed_ranges = version_table.changed_ranges(snapshot.time, list(conflict_ranges))

        # A new leader may not have applied its Raft log yet, and would miss changes.
        queries = [version_table.CLOCK, changed_ranges]
        batch_result = yield from send_query(session, queries, "linearizable")
        clock, changed = batch_result.results
        if version_table.time_in(clock) < latest or changed.check().values:
            return False

    log.read_set.stay_at_snapshot(snapshot.time, entries)
    return True


def _ranges_at_any_time(entry: LoggedStatement) -> frozenset[ConflictRange]:
    """Return conflict ranges that cover a query, whichever rows it would have found."""
    rw_sets = entry.rw_sets
    if rw_sets.keys is None and entry.has_complete_read_set and not entry.is_error:
        return rw_sets.read_set
    return rw_sets.read_set | rw_sets.wide
