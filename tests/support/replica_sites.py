"""Helpers to set up and inspect a server and its replica."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock

import pyrqlite
from pyrqlite import Connection
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._replica import FileReplica
from pyrqlite._replica.freshness import NEEDS_DOWNLOAD, ReplicaFreshness, freshness_of
from tests.support.clients import as_process, query
from tests.support.meter import Counting, count_requests
from tests.support.plain_http import execute_over_http
from tests.support.rqlited import wait_until
from tests.support.servers import reset_server

ROWS = "SELECT * FROM t ORDER BY id"


class Site(AbstractContextManager):
    """A database with a one-row table `t`, and a path for its replica.

    `writer` has no replica and simulates a client on another machine.
    """

    def __init__(self, url: str, folder: Path, *, is_fresh: bool = True) -> None:
        if not is_fresh:
            reset_server(url)
        self.url, self.path = url, folder / "replicas" / "app.db"
        self.path.parent.mkdir(exist_ok=True)
        self._opened: list[Connection] = []
        self.writer = self.connect(replica=None)
        self._elsewhere = mock.patch.object(self.writer._session.database, "notify_replicas")
        self._elsewhere.start()
        self.writer.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)"
        )

    def connect(
        self,
        connect: Callable[..., Connection] = pyrqlite.connect,
        *,
        process: int = 0,
        **options: Any,
    ) -> Connection:
        """Return a connection with the replica, in autocommit mode. See `as_process` for `process`."""
        options = {"autocommit": True, "replica": str(self.path), "discovery": False, **options}
        self._opened.append(connect(self.url, **as_process(process), **options))
        return self._opened[-1]

    def warm(self, **options: Any) -> tuple[Connection, Counting]:
        """Connect and wait for the replica. Return the connection and a request recorder."""
        connection = self.connect(**options)
        from_replica(connection)
        return connection, count_requests(connection)

    def without_driver(self, *statements: str) -> None:
        """Execute statements over plain HTTP."""
        execute_over_http(self.url, *statements)

    def assert_same(self, connection: Connection, *queries: str) -> None:
        """Assert that the replica catches up to the server's rows, comparing types too."""
        for sql in queries or [ROWS]:
            assert repr(from_replica(connection, sql)) == repr(query(self.writer, sql))

    def stop(self) -> None:
        """Discard the in-memory replica state, simulating a process restart."""
        for connection in self._opened[1:]:
            connection.close()
        forget_clusters()

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._elsewhere.stop()
        self.writer.close()


def replica_of(connection: Connection) -> ReplicaFreshness:
    """Return the state of a connection's replica."""
    found = connection._session.database.replica
    assert isinstance(found, FileReplica)
    return found.freshness


def poll_next(connection: Connection) -> None:
    """Make the next read wait for a poll."""
    connection._session.database.record_write(None)


def wait_for_download(connection: Connection) -> None:
    """Wait for a download that the last poll has shown to be necessary."""
    replica = freshness_of(connection._session)
    wait_until(lambda: NEEDS_DOWNLOAD not in (replica.problem or ""), what="the download ends")


def from_replica(connection: Connection, sql: str = ROWS) -> list[Any]:
    """Force a poll, repeat the query until the replica serves it, and return the rows."""
    reader = replica_of(connection).reader
    poll_next(connection)

    def read_from_replica() -> list[list[Any]] | None:
        before, rows = reader.hits, query(connection, sql)
        if reader.hits > before:
            return [rows]
        replica_of(connection).ask(0)  # replaces a background poll
        return None

    return wait_until(read_from_replica, what=f"the replica answers {sql}")[0]


def downloads(sent: Counting) -> int:
    """Return the number of downloads."""
    return sent.paths.count("/db/backup")


def without_polls(sent: Counting) -> list[str]:
    """Return the paths of the requests that do not read the change log."""
    pairs = zip(sent.paths, sent.requests, strict=True)
    marks = b"json_group_object(reset", b"CROSS JOIN _pyrqlite_changes"
    return [
        path for path, request in pairs if not any(mark in (request.body or b"") for mark in marks)
    ]
