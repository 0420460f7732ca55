"""Read the clock of the version table, and other queries, in the same snapshot as a query.

A transaction validates a read by the time at which it was made. A time from another request could be wrong,
since a write may come between the two.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyrqlite._database.delivery.dry_run import DryRun
from pyrqlite._database.system_tables import version_table
from pyrqlite._protocol.messages import Answer, Item, Result
from pyrqlite._transport.sans_io import Flow

# Sends statements, and returns an answer with as many results.
ItemSender = Callable[[Sequence[Item]], Flow[Answer | DryRun]]


@dataclass(slots=True)
class Snapshot:
    """Statements that are run before a read, in the same snapshot, and their results. The first asks for the clock.

    `answered` has the statements of the read itself, each with its result.
    """

    items: Sequence[Item] = ()
    results: Sequence[Result] = ()
    answered: Sequence[tuple[Item, Result]] = ()

    def send(self, send: ItemSender, items: Sequence[Item]) -> Flow[Sequence[Result]]:
        """Send `self.items` and then `items` in one request. Keep the results of the former, return the others."""
        self.answered = ()
        results = (yield from send([*self.items, *items])).results
        self.results, results = results[: len(self.items)], results[len(self.items) :]
        self.answered = [*zip(items, results, strict=False)]
        return results

    def send_by_key(self, send: ItemSender, query: Item) -> Flow[Sequence[Result]]:
        """Send the clock query and a lookup in the form `ByKey` as one statement. Return the lookup's result.

        The server takes a quarter less time for it than for two statements in a transaction. `self.items` must
        be the clock query alone.
        """
        text, *values = [query] if isinstance(query, str) else query
        self.answered = ()
        [result] = (yield from send([[f"{version_table.TIME} UNION ALL {text}", *values]])).results
        if result.error is not None:  # an error needs a time too
            return (yield from self.send(send, [query]))
        time = result.values.pop(0)
        self.results = [Result([], [], [time + result.values[0]], None, 0, None)]
        self.answered = [(query, result)]
        return [result]
