"""Compare the cost of statements through the driver and in plain SQLite, on identical data.

The cost is counted in SQLite VM steps, which unlike CPU time do not depend on machine load. A step is
not always cheap: `count(*)` over a whole table is a single step. Compiling a statement and loading
the schema also take steps, so warm up before measuring.
"""

import re
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock
from unittest.mock import patch

import apsw

import pyrqlite
from pyrqlite import events
from pyrqlite._cluster.watchdog import Watchdog
from pyrqlite._transaction.workspace.prefetch import KeptRows
from pyrqlite._transport.sans_io import Flow
from rqlite_embedded import EmbeddedServer, Options

# (SQL, parameters) pairs. A list of parameters is run with `executemany`.
Work = Sequence[tuple[str, Any]]
Results = list[list[tuple[Any, ...]]]  # the rows of each statement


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


class Counts(NamedTuple):
    plain: int  # VM steps in plain SQLite
    rows: int  # rows returned or changed
    ours: int  # VM steps on the server
    fetched: int  # rows fetched into the sandbox
    dry_runs: int


class DatabasePair:
    """A server and a plain SQLite with the same database."""

    def __init__(
        self, connection: pyrqlite.Connection, counter: StepCounter, plain: apsw.Connection
    ) -> None:
        self.connection, self.counter, self._plain = connection, counter, plain
        self._plain_counter = StepCounter(plain)
        [(_, _, path), *_] = connection.execute("PRAGMA database_list")
        with patch.object(apsw, "connection_hooks", []):
            self._file = apsw.Connection(path)
        self._file.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        self._file.set_busy_timeout(10_000)
        self._file.execute("PRAGMA synchronous = OFF; ATTACH ':memory:' AS original")
        self._file.deserialize("original", plain.serialize("main"))
        self._columns: dict[str, str] = dict(
            plain.execute(
                "SELECT t.name, group_concat(c.name) FROM sqlite_schema t, pragma_table_info(t.name) c "
                "WHERE t.rootpage AND t.name NOT LIKE 'sqlite%' GROUP BY 1"
            )
        )

        self._changed: set[str] = set()
        plain.preupdate_hook(lambda change: self._changed.add(change.table_name))
        # FTS5 writes to some of its tables only at a commit, which plain SQLite never reaches here.
        shadows = plain.execute("SELECT name FROM pragma_table_list WHERE type = 'shadow'")
        self._shadow_tables = {name for (name,) in shadows}

        # The results of the last measurement.
        self.results: Results = []
        self.plain_results: Results = []

    def close(self) -> None:
        self._file.close()

    def accepts(self, work: Work) -> bool:
        """Return whether SQLite does the work without an error."""
        try:
            self._run_plain(work)
        except apsw.Error:
            return False
        return True

    def count(self, work: Work, *, in_transaction: bool) -> Counts:
        """Measure `work`, and undo its changes."""
        changes_before = self._plain.total_changes()
        plain = self._plain_counter.steps(lambda: self._run_plain(work))
        rows = self._plain.total_changes() - changes_before + sum(map(len, self.plain_results))

        calls: list[events.Call] = []
        events.listeners.append(calls.append)
        with patch.object(KeptRows, "keep", side_effect=lambda rows, size: rows) as keep:
            ours = self.counter.steps(lambda: self._run(work, in_transaction))
        events.listeners.remove(calls.append)
        self._restore()

        fetched = sum(len(call.args[0]) for call in keep.call_args_list)
        dry_runs = sum(len(call.dry_runs) for call in calls)
        return Counts(plain, rows, ours, fetched, dry_runs)

    def _restore(self) -> None:
        with self._file:
            for table in self._changed | self._shadow_tables:
                names = self._columns[table]
                self._file.execute(
                    f"DELETE FROM main.{table};"
                    f"INSERT INTO main.{table} ({names}) SELECT {names} FROM original.{table}"
                )
        self._changed.clear()

    def _run(self, work: Work, in_transaction: bool) -> None:
        self.results = []
        with self.connection.transaction() if in_transaction else nullcontext():
            for sql, values in work:
                if isinstance(values, list):
                    cursor = self.connection.executemany(sql, values)
                else:
                    cursor = self.connection.execute(sql, values)
                self.results.append([tuple(row) for row in cursor] if cursor.description else [])

    def _run_plain(self, work: Work) -> None:
        self.plain_results = []
        plain = self._plain
        plain.execute("BEGIN")
        try:
            for sql, values in work:
                runs = values if isinstance(values, list) else [values]
                cursor = plain.executemany(re.sub(" FOR UPDATE.*", "", sql), runs)
                self.plain_results.append(cursor.fetchall())
            if plain.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]:
                plain.execute("COMMIT")  # raises
        finally:
            if plain.in_transaction:
                plain.execute("ROLLBACK")


@contextmanager
def database_pair(script: str, *, foreign_keys: bool) -> Iterator[DatabasePair]:
    """Yield a server and a plain SQLite database, both initialized by `script`."""
    with (
        counted_server(foreign_keys=foreign_keys) as (url, counter),
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
        closing(apsw.Connection(":memory:")) as plain,
    ):
        plain.pragma("foreign_keys", foreign_keys)
        plain.execute(script)
        connection.executescript(script)
        with closing(DatabasePair(connection, counter, plain)) as both:
            yield both
