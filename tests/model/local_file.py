"""A real replica whose lag is controlled by the generated program."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._database.system_tables.capture_triggers import LoggedTable
from pyrqlite._feed.log_reader import LogPage
from pyrqlite._replica import replica_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._replica.replica_writer import DatabaseCopy
from tests.replica.sites import from_replica

# Disable timeouts, so that machine load does not decide where a read is served.
_TIMEOUTS = {
    "freshness.CLOCK_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS_IN_LOOP": 1e6,
    "replica_reader._PAUSE_SECONDS": 0.0,
    "replica_reads.WAIT_SECONDS": 60.0,
    "log_applier.POLL_SECONDS": 1e6,
    "log_applier.RETRY_SECONDS": 0.02,
    "log_applier._FIRST_DELAY_SECONDS": 0.0,
    "log_applier.STABLE_SCHEMA_SECONDS": 0.0,
}


class Replica:
    """A replica that polls at a `follow` step or on demand, and downloads in the background.

    After a `miss` step, it polls before every step but discards the changed rows, so only its clock
    advances.
    """

    def __init__(self, url: str, stack: ExitStack) -> None:
        for name, value in _TIMEOUTS.items():
            stack.enter_context(mock.patch(f"pyrqlite._replica.{name}", value))
        stack.enter_context(mock.patch.object(ReplicaFreshness, "warn"))  # downloads warn
        self.path = str(Path(stack.enter_context(TemporaryDirectory())).resolve() / "file")
        self.mode = "follow"
        # Index of the oldest model state that the replica may contain.
        self.state = 0
        apply = DatabaseCopy.apply

        def apply_or_miss(
            copy: DatabaseCopy, page: LogPage, tables: Mapping[str, LoggedTable]
        ) -> None:
            apply(copy, page._replace(changes={}) if self.mode == "miss" else page, tables)

        stack.enter_context(mock.patch.object(DatabaseCopy, "apply", apply_or_miss))
        stack.callback(_end_threads)
        connection = pyrqlite.connect(url, autocommit=True, replica=self.path)
        self._connection = stack.enter_context(closing(connection))

    @property
    def hits(self) -> int:
        """The number of reads served by the replica."""
        reader = replica_reader._files.get(self.path)
        return reader.hits if reader else 0

    def update(self, newest: int) -> None:
        """Poll the server if the current mode calls for it."""
        if self.mode == "miss":
            from_replica(self._connection, "SELECT 1")  # this also waits for a download
        elif self.mode == "follow":
            self.mode, before = "lag", self.hits
            self._connection._session.database.record_write(None)
            self._connection.execute("SELECT 1")
            if self.hits > before:
                self.state = newest


def _end_threads() -> None:
    """Stop the replica threads, so that a download cannot track the next program's tables."""
    forget_clusters()
    for thread in threading.enumerate():
        if thread.name == "pyrqlite file":
            thread.join(10)
