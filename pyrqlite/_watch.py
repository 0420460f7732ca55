"""Notice when the result of a query may have changed: one thread for each database asks for all watched queries.

Every write of the driver notes its time for the names of what it writes (`_plan/conflicts/regions.py`). So the
thread only asks for the times of the names that the queries read: a node twice a second, and a local file 100 times
a second, where SQLite tells in microseconds that nothing was written.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from time import monotonic
from typing import Any
from weakref import WeakKeyDictionary

from pyrqlite._client_objects.name_resolution import Placement
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.database import Database
from pyrqlite._database.state.session import CallOptions, Outcome, send_statements
from pyrqlite._database.state.transaction_mode import Mode
from pyrqlite._database.system_tables import version_table
from pyrqlite._engine.cluster_switch import on_one_cluster
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute
from pyrqlite._fork_safety import with_lock
from pyrqlite._plan.conflicts.regions import ANYTHING, EVERYTHING
from pyrqlite._plan.plan import rw_sets_of
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._runner import run
from pyrqlite._sql.parameters import Parameters, checked
from pyrqlite._sql.statement import StatementKind, parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, NotSupportedError, ProgrammingError
from pyrqlite.types import adapt

_FILE_SECONDS = 0.01
_NODE_SECONDS = 0.5
# A node that has lost the leader for so long does not answer, and another one is asked.
_OPTIONS = CallOptions(level="none", freshness=1.0)


class WatchedQuery:
    """One watched query. `notify` is called, in another thread, when its result may have changed."""

    def __init__(
        self, session: EngineSession, options: CallOptions, notify: Callable[[], object]
    ) -> None:
        # It reads outside of the connection's transaction, at the leader or as late as the local file.
        self.session = EngineSession(
            session.database, session.cluster, session.options, session.state, Mode(autocommit=True)
        )
        self._owner = session
        self.names: frozenset[str] = frozenset()
        self._options = options.replace(level=None, freshness=None, freshness_strict=False)
        self.notify = notify
        self._poller = _poller_of(session.database)
        # The last times of its names, by their source.
        self._times: dict[str, dict[str, int]] = {}
        self._shown: str | None = None

    def read(self, sql: str, parameters: Parameters | None) -> Flow[Outcome | None]:
        """Run the query; return None if its result is the same as before."""
        return on_one_cluster(self.session, self._read(sql, parameters))

    def _read(self, sql: str, parameters: Parameters | None) -> Flow[Outcome | None]:
        statement = parse(sql)
        if statement.kind is not StatementKind.READ:
            raise ProgrammingError("only a query can be watched: a SELECT or VALUES")
        sandbox = self._owner.client and self._owner.client.sandbox
        if sandbox and (name := Placement(statement, sandbox, None).cause):
            raise NotSupportedError(f"{name} cannot be watched: only this connection has it")
        schema = yield from current_schema(self.session)
        values = [checked(value, adapt) for value in statement.placeholders.arrange(parameters)]
        rw_sets = rw_sets_of(statement, [values], schema)
        self.names = (rw_sets.read_set if rw_sets.keys is None else rw_sets.wide) | {EVERYTHING}
        # First of all, so that no change is missed.
        self._poller.add(self)
        # A new leader may not have applied the change that another node has shown.
        time = max(self.session.database.clock.latest, self._options.at_least or 0)
        options = self._options.replace(at_least=time or None)
        outcome = yield from execute(self.session, sql, parameters, options)
        before, self._shown = self._shown, repr(outcome.rows)  # 1 == 1.0 == True
        return None if self._shown == before else outcome

    def end(self) -> None:
        """Watch the query no more."""
        self._poller.remove(self)

    def record(self, source: str, times: Mapping[str, int]) -> None:
        """Notify if the times of the query's names differ from the last ones of this source.

        Times go back if a backup is loaded.
        """
        own = {name: times[name] for name in self.names if name in times}
        before, self._times[source] = self._times.get(source), own
        if own != before:
            database, time = self.session.database, own[EVERYTHING]
            if time > database.schema_cache.time or time < (before or own)[EVERYTHING]:
                database.expire_schema()
            self.notify()


class _Poller:
    """The thread that asks for the times of all watched names of a database. It ends with the last watch."""

    _lock: Any

    def __init__(self) -> None:
        self._forget()
        with_lock(self, _Poller._in_child)

    def _in_child(self) -> None:
        """Have the watches that a forked process goes on with add themselves again: it has no thread."""
        watches = self._watches
        self._forget()
        for watch in watches:
            watch.notify()

    def _forget(self) -> None:
        self._watches: set[WatchedQuery] = set()
        self._thread: threading.Thread | None = None
        self._has_ended = threading.Event()

    def add(self, watch: WatchedQuery) -> None:
        with self._lock:
            self._watches.add(watch)
            self._has_ended.clear()
            if self._thread is None:
                self._thread = threading.Thread(
                    target=self._run, args=[watch.session], name="pyrqlite watch", daemon=True
                )
                self._thread.start()

    def remove(self, watch: WatchedQuery) -> None:
        with self._lock:
            self._watches.discard(watch)
            if not self._watches:
                self._has_ended.set()

    def watches_of(self, session: EngineSession) -> list[WatchedQuery]:
        """Return the watches of one connection."""
        with self._lock:
            return [watch for watch in [*self._watches] if watch.session.state is session.state]

    def _current(self) -> list[WatchedQuery]:
        """Return the watches. If there are none, the thread has to end."""
        with self._lock:
            if not self._watches:
                self._thread = None
            return [*self._watches]

    def _run(self, session: EngineSession) -> None:
        names: frozenset[str] = frozenset()
        version, ask_at = None, 0.0
        asking: threading.Thread | None = None

        def ask(watches: list[WatchedQuery], names: frozenset[str]) -> None:
            _record(watches, "node", _ask_node(session, names))

        while watches := self._current():
            before, names = names, frozenset[str]().union(*(watch.names for watch in watches))
            local = session.database.replica and session.database.replica.freshness
            if isinstance(local, ReplicaFreshness):
                local = None  # it has no versions
            file = None if local is None else local.file
            found = None if file is None else file.version()
            if file is not None and found is not None and (found != version or names != before):
                _record(watches, "file", file.times(names))
                version = found
            if monotonic() >= ask_at and not (asking and asking.is_alive()):
                # A node that hangs must not delay the next look at the file.
                asking = threading.Thread(
                    target=ask, args=[watches, names], name="pyrqlite watch", daemon=True
                )
                asking.start()
                ask_at = monotonic() + _NODE_SECONDS
            self._has_ended.wait(_NODE_SECONDS / 5 if local is None else _FILE_SECONDS)


def _record(watches: Iterable[WatchedQuery], source: str, times: Mapping[str, int] | None) -> None:
    if times is not None:
        for watch in watches:
            watch.record(source, times)


def _ask_node(session: EngineSession, names: Iterable[str]) -> Mapping[str, int] | None:
    """Return the times of these names on any node; None if none can tell.

    The local file has to reach them before it answers the queries again.
    """
    items = [version_table.times_of([ANYTHING, *names])]
    flow = send_statements(
        session, _OPTIONS.read_endpoint, items, _NODE_SECONDS, _OPTIONS.read_kind
    )
    try:
        answer = run(on_one_cluster(session, flow), session.cluster.open_transport().send)
    except Error:
        return None
    [result] = answer.results
    if result.error is not None:  # nothing was written yet
        return dict.fromkeys(names, 0)
    times = dict(result.values)
    session.database.clock.record(times[ANYTHING])
    return times


_pollers: WeakKeyDictionary[Database, _Poller] = WeakKeyDictionary()


def _poller_of(database: Database) -> _Poller:
    return _pollers.setdefault(database, _Poller())


def end_watches(session: EngineSession) -> None:
    """End the watches of a connection that was closed, and wake those who wait for them."""
    poller = _pollers.get(session.database)
    for watch in () if poller is None else poller.watches_of(session):
        watch.end()
        watch.notify()
