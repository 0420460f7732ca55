"""Report a transaction that has held the database lock for a long time.

A dead holder's ticket stays in the queue until somebody wants to write. A lock is therefore an
error only if its heartbeat advances during the check.
"""

import time
from collections.abc import Iterator

from pyrqlite._database.system_tables.lock_tickets import HOLDER, Holder
from pyrqlite.admin._diagnosis.findings import Finding
from pyrqlite.admin._diagnosis.survey import Survey

_ADVICE_SECONDS = 10
_ERROR_SECONDS = 60
# Together, these cover several heartbeats.
_POLLS = 10
_POLL_SECONDS = 0.25


def find_long_lock(survey: Survey) -> Iterator[Finding]:
    """Yield a finding if the database lock is more than ten seconds old."""
    first = _read_holder(survey)
    if first is None:
        return
    age = max(time.time() - first.since, _held_seconds(first))
    if age < _ADVICE_SECONDS:
        return

    for _ in range(_POLLS):
        time.sleep(_POLL_SECONDS)
        holder = _read_holder(survey)
        if holder is None or holder.ticket != first.ticket:
            return
        if holder.beats > first.beats | 1:  # a waiter sets the low bit to request a heartbeat
            yield from _report_live(holder)
            return

    yield Finding(
        "lock",
        f"The database lock was taken about {time.time() - first.since:.0f} s ago by "
        f"{first.process}, which is not renewing it.",
        "If that process is idle or has stopped, the next writer takes over within seconds. If "
        "writes are stuck, the nodes are still applying a long statement or commit.",
        is_error=False,
    )


def _report_live(holder: Holder) -> Iterator[Finding]:
    seconds = _held_seconds(holder)
    if seconds >= _ADVICE_SECONDS:
        yield Finding(
            "lock",
            f"All writes wait for {holder.process}, which has held the database lock for about "
            f"{seconds:.0f} s.",
            "Its log names the transaction. Let it finish, or stop the process to roll it back.",
            is_error=seconds >= _ERROR_SECONDS,
        )


def _held_seconds(holder: Holder) -> float:
    """Return the lock's age at its last heartbeat, which does not depend on the local clock."""
    return holder.beats / 1000 - holder.since


def _read_holder(survey: Survey) -> Holder | None:
    results = survey.query(HOLDER)
    if not results or not results[0].values:
        return None
    return Holder._make(results[0].values[0])
