"""Answer a series of `PRAGMA foreign_key_check(table)` without a dry run for each.

After an import, a program checks each table that it has filled, and each dry run would repeat all writes. So the
second check in a row also checks the other written tables, and keeps the results until the program asks for them.

rule                                                      without it

A result is used only while checks follow each other      It would miss a later write, or a ROLLBACK TO.
directly in the log.

A result enters the log when the program asks for it,     A table that the program never checks could cause a
with the time of its dry run.                             conflict, or a change since the dry run would cause none.

A single check scans no other table.                      It could take much longer than in SQLite.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from pyrqlite import _monotonic
from pyrqlite._database.delivery.dry_run import DryRun
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transport.sans_io import Flow


class KeyCheck(NamedTuple):
    """The result for one table. `time` and `seen_at` are those of its dry run, as in a `LoggedStatement`."""

    result: WireResult
    time: int
    seen_at: float


class KeyChecks:
    """The latest series of checks in one transaction. Names of tables are folded."""

    def __init__(self) -> None:
        self._asked: list[str] = []
        self._results: dict[str, KeyCheck] = {}
        self._next_entry = -1  # the place in the log at which the series would go on

    def check(
        self,
        log: StatementLog,
        table: str,
        run_after_writes: Callable[[Sequence[WireStatement]], Flow[DryRun]],
    ) -> Flow[KeyCheck]:
        """Check a table after the writes, or raise the server's error. The caller then adds one step to the log."""
        place = len(log.entries)
        if place != self._next_entry:
            self._asked, self._results = [], {}
        self._next_entry = -1  # an error ends the series
        self._asked.append(table)
        if table not in self._results:
            tables = [table, *self._other_tables(log)] if len(self._asked) == 2 else [table]
            found = yield from run_after_writes(
                [f"PRAGMA foreign_key_check({quote_name(name)})" for name in tables]
            )
            found.results[0].check()
            for name, result in zip(tables, found.results, strict=False):  # they end at an error
                if result.error is None:
                    self._results[name] = KeyCheck(result, found.time, _monotonic.now())
        self._next_entry = place + 1
        return self._results.pop(table)

    def _other_tables(self, log: StatementLog) -> list[str]:
        written = {
            name for write in log.writes if write.has_known_tables for name in write.rw_sets.written
        }
        return sorted(written.difference(self._asked))
