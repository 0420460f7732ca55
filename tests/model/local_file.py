"""The local file of a program's clients: a copy of the node's database, which the program lets fall behind."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import apsw

from pyrqlite._database.database import forget_clusters
from tests.support.plain_http import send_once

# No time ends, so that the load of the machine does not decide who answers.
_PATIENCE = {
    "file_freshness.CLOCK_SECONDS": 1e6,
    "node_file._MOST_SECONDS": 1e6,
    "node_file._MOST_SECONDS_IN_LOOP": 1e6,
    "node_file._PAUSE_SECONDS": 0.0,
    "read._PAUSE_SECONDS": 0.0,
    "read._SECONDS": 60.0,
}
_VERSIONS = "_pyrqlite_versions"


class LocalFile:
    """Like a replica, it has only the clock of the version table, and no usable sqlite_sequence.

    After the step `lag` it gets no writes. After `miss` only its clock goes on. `follow` ends both.
    """

    def __init__(self, url: str, stack: ExitStack) -> None:
        for name, value in _PATIENCE.items():
            stack.enter_context(mock.patch(f"pyrqlite._database.local.{name}", value))
        self.path = str(Path(stack.enter_context(TemporaryDirectory())) / "file")
        self.mode = "follow"
        # The place of its rows among the states of the model.
        self.state = 0
        self._url, self._backup = url, b""
        self._db = stack.enter_context(closing(apsw.Connection(self.path)))
        self._db.execute("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF").fetchall()
        stack.callback(forget_clusters)

    def update(self, newest: int) -> None:
        """Take from the node what the mode allows."""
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
