"""The rowids that SQLite makes at the commit: those of upserts, and of tables without an INTEGER PRIMARY KEY.

Finding one earlier takes a dry run, and then any other INSERT into the table is a conflict. So a write gets a
`PendingRowid`, which is resolved from the results of the commit, unless the program asks for it before.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL
from pyrqlite._plan.effects.change_counters import NO_ROWID
from pyrqlite._protocol.messages import WireResult
from pyrqlite._transaction.log.log_entries import Write


def count_up_rowid(writes: Sequence[Write], table: str | None, count: int) -> None:
    """Resolve the rowid of the last write, which appends `count` rows to a table, from that of the one before.

    The commit validates the first of such a series. So a program that asks after each INSERT needs one dry run.
    """
    pending = writes[-1].rowid
    if pending is None or table is None or count < 1:
        return
    pending.appended_table = table
    for write in islice(reversed(writes), 1, None):
        if table in (written := write.rw_sets.written) or WRITES_ALL in written:  # also DDL
            earlier = write.rowid
            if earlier and earlier.appended_table == table and earlier.value is not None:
                pending.resolve(earlier.value + count)
            return


def needs_reset(writes: Sequence[Write]) -> bool:
    """Return whether a commit has to begin with `set_rowid`, for `resolve_rowids`."""
    for write in writes:  # noqa: SIM110
        if write.rowid is not None and write.rowid.is_ambiguous:
            return True
    return False


def resolve_rowids(writes: Sequence[Write], results: Sequence[WireResult]) -> None:
    """Resolve the rowids that the results of a commit show."""
    if results[0].rows_affected < 0:
        return  # the answer was lost
    before: int | None = NO_ROWID
    end = 0
    for write in writes:
        start, end = end, end + len(write.wire_statements)
        pending, rowid = write.rowid, results[end - 1].last_insert_id
        if pending is not None and not pending.is_known and rowid is not None:
            if rowid == NO_ROWID:
                pending.resolve(None)
            elif not pending.is_ambiguous and (
                write.has_result or any(result.rows_affected for result in results[start:end])
            ):
                pending.resolve(rowid)
            elif not pending.is_ambiguous:
                pending.resolve(None)
            else:
                pending.is_repeated = before in (None, rowid)
                pending.resolve(rowid)
        before = rowid
