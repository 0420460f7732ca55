"""Helpers to open connections, record their requests and disable commit validation."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any, ClassVar
from unittest import mock

from pyrqlite import Connection, OperationalError
from pyrqlite._cluster.leader_probe import LEADER_READ
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite._transaction.log.read_set import ReadSet
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.validation.commit import Committer
from pyrqlite._transaction.workspace.read_dependencies import Dependencies
from pyrqlite._transport.sans_io import Request, Response, Transport
from pyrqlite.node import Node
from tests.support.io_modes import SYNC, IOMode, replace_transport
from tests.support.simulated_processes import as_process

Connect = Callable[..., Connection]

_POLLER_THREAD = "pyrqlite file"


@dataclass
class Counting:
    """A transport that records each request and calls the `before` hook before sending it.

    A replica's poller shares the connection's transport, and may send a request at any moment. Its
    polls and downloads are ignored unless `records_polls` is set, as it is in `tests/integration/driver/replica`.
    """

    records_polls: ClassVar[bool] = False

    inner: Transport
    requests: list[Request] = field(default_factory=list)
    before: Callable[[Request], None] = lambda request: None

    def send(self, node: Node, request: Request) -> Response:
        if self._is_recorded(request):
            self.requests.append(request)
            self.before(request)
        return self.inner.send(node, request)

    def _is_recorded(self, request: Request) -> bool:
        if request.body is LEADER_READ.body:  # sent by the watchdog on a slow machine
            return False

        return self.records_polls or threading.current_thread().name != _POLLER_THREAD

    def close(self) -> None:
        self.inner.close()

    @property
    def paths(self) -> list[str]:
        """The request paths, excluding node discovery, which depends on timing."""
        return [request.path for request in self.requests if request.path.startswith("/db/")]


def count_requests(connection: Connection) -> Counting:
    """Start recording the connection's requests."""
    made: list[Counting] = []

    def make(inner: Transport) -> Transport:
        made.append(Counting(inner))
        return made[0]

    replace_transport(connection, make)
    return made[0]


@contextmanager
def without_validation() -> Iterator[None]:
    """Disable validation, so that a test can show which anomalies it prevents."""
    with (
        mock.patch.object(StatementLog, "asserted", return_value={}),
        mock.patch.object(ReadSet, "has_consistent_snapshot", True),
        mock.patch.object(ReadSet, "has_possibly_stale", return_value=False),
        mock.patch("pyrqlite._transaction.validation.commit.needs_replay", return_value=False),
        mock.patch.object(Committer, "_entries_to_recheck", return_value=[]),
        mock.patch.object(Dependencies, "observes_possibly_stale", return_value=False),
        mock.patch.object(Write, "check"),
    ):
        yield


def as_another_client(function: Callable[..., object], *arguments: Any) -> None:
    """Call `function` in a new context, hiding its writes from any active retry helper."""
    Context().run(function, *arguments)


def write_unless_locked(connection: Connection, sql: str) -> bool:
    """Run a write as another client. Return False if the database lock prevents it."""
    try:
        as_another_client(connection.execute, sql)
    except OperationalError as error:
        if str(error) != "database is locked":
            raise
        return False
    return True


def query(connection: Connection, sql: str, *values: Any) -> list[Any]:
    """Execute a query and return all rows."""
    rows: list[Any] = connection.execute(sql, values).fetchall()
    return rows


def connection_factory(url: str, opened: list[Connection], io_mode: IOMode = SYNC) -> Connect:
    """Return a connection factory for `url` that appends each connection to `opened`.

    Autocommit is off by default. Pass `process=1` to simulate another process (see `as_process`).
    """

    def connect(*, process: int = 0, **options: Any) -> Connection:
        connection = io_mode.connect(url, **{"autocommit": False, **as_process(process), **options})
        opened.append(connection)
        return connection

    return connect
