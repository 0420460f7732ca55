"""The file of a program's clients, which the program lets fall behind: a copy of the node's, or a real replica."""

from __future__ import annotations

import threading
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import apsw

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._replica import file_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from tests.support.plain_http import send_once

# No time ends, so that the load of the machine does not decide who answers.
_PATIENCE = {
    "freshness.CLOCK_SECONDS": 1e6,
    "file_reader._MOST_SECONDS": 1e6,
    "file_reader._MOST_SECONDS_IN_LOOP": 1e6,
    "file_reader._PAUSE_SECONDS": 0.0,
    "replica_reads._PAUSE_SECONDS": 0.0,
    "replica_reads._SECONDS": 60.0,
    "log_applier.POLL_SECONDS": 1e6,
    "log_applier.RETRY_SECONDS": 0.02,
    "log_applier._FIRST_PAUSE_SECONDS": 0.0,
}
_VERSIONS = "_pyrqlite_versions"


class File:
    """The steps `lag`, `miss` and `follow` set its mode."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        for name, value in _PATIENCE.items():
            stack.enter_context(mock.patch(f"pyrqlite._replica.{name}", value))
        stack.enter_context(mock.patch.object(ReplicaFreshness, "warn"))  # of each download
        self.path = str(Path(stack.enter_context(TemporaryDirectory())).resolve() / "file")
        self.mode = "follow"
        # The place of its rows among the states of the model; they may be newer.
        self.state = 0
        self._url = url
        stack.callback(_end_threads)

    @property
    def answers(self) -> int:
        """How many reads it has answered."""
        reader = file_reader._files.get(self.path)
        return reader.answers if reader else 0

    def update(self, newest: int) -> None:
        """Take from the node what the mode allows."""
        raise NotImplementedError


def _end_threads() -> None:
    """Else a download might track the tables of the next program."""
    forget_clusters()
    for thread in threading.enumerate():
        if thread.name == "pyrqlite file":
            thread.join(10)


class Replica(File):
    """It polls at the step `follow`, and when a client needs that. Downloads run while the program goes on."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        super().__init__(url, stack)
        connection = pyrqlite.connect(url, autocommit=True, replica=self.path)
        self._connection = stack.enter_context(closing(connection))

    def update(self, newest: int) -> None:
        if self.mode == "follow":
            self.mode, before = "lag", self.answers
            self._connection.session.database.record_write(None)
            self._connection.execute("SELECT 1")
            if self.answers > before:
                self.state = newest


class LocalFile(File):
    """Like a replica, it has only the clock of the version table, and no usable sqlite_sequence.

    After the step `lag` it gets no writes. After `miss` only its clock goes on. `follow` ends both.
    """

    def __init__(self, url: str, stack: ExitStack) -> None:
        super().__init__(url, stack)
        self._backup = b""
        self._db = stack.enter_context(closing(apsw.Connection(self.path)))
        self._db.execute("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF").fetchall()

    def update(self, newest: int) -> None:
        if self.mode == "lag":
            return
        if self.mode == "follow":
            self.state = newest
        backup = send_once(self._url, "GET", "/db/backup").body
        if (backup := backup[:18] + b"\1\1" + backup[20:]) == self._backup:
            return
        with closing(apsw.Connection(":memory:")) as node:
            node.deserialize("main", backup)
            if self.mode == "miss":
                clock = node.execute(f"SELECT n FROM {_VERSIONS} WHERE name = ''").get
                self._db.execute(f"UPDATE {_VERSIONS} SET n = ? WHERE name = ''", (clock,))
                return
            with self._db.backup("main", node, "main") as copy:
                copy.step()
        self._backup = backup
        # A backup may count in its own way.
        answer = send_once(self._url, "GET", "/db/query?q=SELECT+*+FROM+pragma_schema_version")
        self._db.pragma("schema_version", answer.json["results"][0]["values"][0][0])
        if self._db.table_exists("main", _VERSIONS):
            self._db.execute(f"DELETE FROM {_VERSIONS} WHERE name NOT IN ('', 'database')")
        if self._db.table_exists("main", "sqlite_sequence"):
            self._db.execute("DELETE FROM sqlite_sequence")


FILES: dict[str, type[File]] = {"local": LocalFile, "replica": Replica}
