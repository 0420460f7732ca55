"""Decide which log entries a validation request runs after the buffered writes.

`RerunOrder` repeats the writes only for the due results that depend on them. `ReplayOrder` is for a
log with incomplete read sets: its request replays the log in order, up to the last such result.
"""

from collections.abc import Collection

from pyrqlite._transaction.log.log_entries import LoggedSavepoint, LoggedStatement, Source, Write
from pyrqlite._transaction.log.read_set import Dependency
from pyrqlite._transaction.log.statement_log import StatementLog


class RerunOrder:
    """Runs an entry after the writes only if it first ran after them."""

    def also_due(self, log: StatementLog, dependency: Dependency) -> list[LoggedStatement]:
        """Return the entries to rerun even if nothing suggests that they are stale."""
        return []

    def needs_writes(self, entry: LoggedStatement) -> bool:
        """Return whether an entry has to be rerun after the buffered writes that precede it."""
        return entry.follows_writes

    def _compared(
        self, log: StatementLog, due: Collection[LoggedStatement]
    ) -> set[LoggedStatement]:
        return set(filter(self.needs_writes, due))

    def arrange(
        self, log: StatementLog, due: Collection[LoggedStatement]
    ) -> tuple[list[LoggedStatement], list[LoggedStatement | LoggedSavepoint]]:
        """Order the `due` entries for a rerun, and return two lists.

        The first holds the reads that run before any write. The second holds the other entries in
        log order, interleaved with the writes and savepoints.

        The second list ends with the last result to compare, which later writes cannot change. Those
        writes have a complete read set or no result, so they are as safe as without a replay.
        """
        compared = self._compared(log, due)
        ordered: list[LoggedStatement | LoggedSavepoint] = []
        if compared:
            ordered = list(log.in_order(compared))
            while ordered and ordered[-1] not in compared:
                ordered.pop()

        later = set(ordered)
        return [entry for entry in due if entry not in later], ordered


class ReplayOrder(RerunOrder):
    """Also compares the results whose read sets may have missed a write."""

    def also_due(self, log: StatementLog, dependency: Dependency) -> list[LoggedStatement]:
        entries = log.read_set.entries(dependency)
        return [entry for entry in entries if entry.is_repeatable and not entry.is_in_sandbox]

    def needs_writes(self, entry: LoggedStatement) -> bool:
        if entry.source is Source.UNTOUCHED:
            return not entry.has_complete_read_set
        return entry.follows_writes

    def _compared(
        self, log: StatementLog, due: Collection[LoggedStatement]
    ) -> set[LoggedStatement]:
        compared = super()._compared(log, due)
        for entry in log.statements:
            if isinstance(entry, Write) and entry.has_result and not entry.has_complete_read_set:
                compared.add(entry)
        return compared


RERUN = RerunOrder()
REPLAY = ReplayOrder()
