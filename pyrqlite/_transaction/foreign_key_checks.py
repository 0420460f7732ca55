"""Batch consecutive `PRAGMA foreign_key_check(table)` statements into one dry run.

After an import, applications typically check every table they filled, and each check's dry run
would repeat all writes. The second consecutive check therefore also checks the other written tables
and caches the results.

rule                                                without it

A cached result is used only if nothing but checks  A check would miss a later write or ROLLBACK TO.
has been logged since its dry run.

A cached result is logged only when the             A table that the application never checked could
application asks for that table.                    cause a conflict.

The log entry gets the time of the dry run that     A change made since the dry run would be missed.
produced the result.

A single check scans only its own table.            It could be much slower than in SQLite.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from pyrqlite._database.delivery.dry_run import DryRun
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._runtime import cache_clock
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transport.sans_io import Flow


class ForeignKeyCheck(NamedTuple):
    """The result of `PRAGMA foreign_key_check` for one table.

    `time` is the logical time of the dry run that produced the result, and `seen_at` is its
    monotonic time.
    """

    result: WireResult
    time: int
    seen_at: float


class ForeignKeyChecks:
    """Runs a transaction's consecutive foreign key checks and caches their results.

    Table names are case-folded.
    """

    def __init__(self) -> None:
        self._asked: list[str] = []
        self._results: dict[str, ForeignKeyCheck] = {}
        self._next_entry = -1  # the log index at which a check would continue the series

    def check(
        self,
        log: StatementLog,
        table: str,
        run_after_writes: Callable[[Sequence[WireStatement]], Flow[DryRun]],
    ) -> Flow[ForeignKeyCheck]:
        """Check a table's foreign keys with the buffered writes applied.

        Server errors are raised. On success, the caller must add exactly one log entry.
        """
        place = len(log.entries)
        if place != self._next_entry:
            self._asked = []
            self._results = {}
        self._next_entry = -1  # an error ends the series
        self._asked.append(table)

        if table not in self._results:
            tables = [table]
            if len(self._asked) == 2:
                tables += self._other_tables(log)
            pragmas = [f"PRAGMA foreign_key_check({quote_name(name)})" for name in tables]
            dry_run = yield from run_after_writes(pragmas)
            dry_run.results[0].check()

            # Results stop at the first error.
            for name, result in zip(tables, dry_run.results, strict=False):
                if result.error is None:
                    self._results[name] = ForeignKeyCheck(result, dry_run.time, cache_clock.now())

        self._next_entry = place + 1
        return self._results.pop(table)

    def _other_tables(self, log: StatementLog) -> list[str]:
        written: set[str] = set()
        for write in log.writes:
            if write.has_known_tables:
                written.update(write.rw_sets.written)
        return sorted(written.difference(self._asked))
