"""Count SQLite VM steps, which unlike CPU time do not depend on machine load.

A step is not always cheap: `count(*)` over a whole table is a single step. Compiling a statement
and loading the schema also take steps, so warm up before measuring.
"""

import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import apsw

from pyrqlite._cluster.watchdog import Watchdog
from pyrqlite._transport.sans_io import Flow
from rqlite_embedded import EmbeddedServer, Options


class StepCounter:
    """Counts VM steps on a set of connections, including triggers and virtual tables."""

    def __init__(self, *connections: apsw.Connection) -> None:
        self.by_statement: Counter[str] = Counter()  # last run only, for failure messages
        self._running: Counter[str] = Counter()
        self._sql = ""
        self._steps = 0
        for connection in connections:
            self.watch(connection)

    def watch(self, connection: apsw.Connection) -> None:
        """Count the steps of this connection too."""
        connection.set_progress_handler(self._step, 1, id="steps")
        connection.trace_v2(apsw.SQLITE_TRACE_STMT, self._begin, id="steps")

    def steps(self, work: Callable[[], object]) -> int:
        """Do the work, and return the steps that the connections have taken meanwhile."""
        self._running.clear()
        self._steps = 0
        work()
        self._end_statement()
        self.by_statement = self._running.copy()
        return self.by_statement.total()

    def _step(self) -> bool:
        self._steps += 1
        return False

    def _begin(self, event: dict[str, Any]) -> None:
        if not event["trigger"]:
            self._end_statement()
            self._sql = event["sql"]

    def _end_statement(self) -> None:
        self._running[self._sql] += self._steps
        self._steps = 0


class CountedServer(NamedTuple):
    """An embedded server whose `counter` counts server-side VM steps only."""

    url: str
    counter: StepCounter


def _keep_waiting(watchdog: Watchdog) -> Flow[bool]:
    """Replace the watchdog, whose probes would add steps to a query that takes over a second."""
    yield from ()
    return True


@contextmanager
def counted_server(*, foreign_keys: bool = False) -> Iterator[CountedServer]:
    """Start a server with an empty database."""
    counter = StepCounter()
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "counted.db").resolve()

        def watch(connection: apsw.Connection) -> None:
            if Path(connection.filename) == file:
                counter.watch(connection)

        with (
            mock.patch.object(apsw, "connection_hooks", [*apsw.connection_hooks, watch]),
            mock.patch.object(Watchdog, "is_worth_waiting", _keep_waiting),
            EmbeddedServer(f"file:{file}", Options(fk=foreign_keys, fsync="off")) as server,
        ):
            yield CountedServer(server.url, counter)
