"""Read the clock of the version table, and other queries, in the same snapshot as a query.

A transaction validates a read by the time at which it was made. A time from another request could be wrong,
since a write may come between the two.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyrqlite._database.delivery.dry_run import DryRun
from pyrqlite._database.system_tables import version_table
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement
from pyrqlite._transport.sans_io import Flow

# Sends statements, and returns an answer with as many results.
StatementSender = Callable[[Sequence[WireStatement]], Flow[BatchResult | DryRun]]


@dataclass(slots=True)
class Snapshot:
    """Statements that are run before a read, in the same snapshot, and their results. The first asks for the clock.

    `answered` has the statements of the read itself, each with its result.
    """

    wire_statements: Sequence[WireStatement] = ()
    results: Sequence[WireResult] = ()
    answered: Sequence[tuple[WireStatement, WireResult]] = ()

    def send(
        self, send: StatementSender, wire_statements: Sequence[WireStatement]
    ) -> Flow[Sequence[WireResult]]:
        """Send `self.wire_statements` and then `wire_statements` in one request.

        Keep the results of the former, return the others.
        """
        self.answered = ()
        results = (yield from send([*self.wire_statements, *wire_statements])).results
        self.results, results = (
            results[: len(self.wire_statements)],
            results[len(self.wire_statements) :],
        )
        self.answered = [*zip(wire_statements, results, strict=False)]
        return results

    def send_by_key(
        self, send: StatementSender, query: WireStatement
    ) -> Flow[Sequence[WireResult]]:
        """Send the clock query and a lookup in the form `ByKey` as one statement. Return the lookup's result.

        The server takes a quarter less time for it than for two statements in a transaction. `self.wire_statements`
        must
        be the clock query alone.
        """
        text, *values = [query] if isinstance(query, str) else query
        self.answered = ()
        [result] = (yield from send([[f"{version_table.TIME} UNION ALL {text}", *values]])).results
        if result.error is not None:  # an error needs a time too
            return (yield from self.send(send, [query]))
        time = result.values.pop(0)
        self.results = [WireResult([], [], [time + result.values[0]], None, 0, None)]
        self.answered = [(query, result)]
        return [result]
