"""A real replica whose lag is controlled by the generated program."""

import threading
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._replica import replica_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from tests.support.limits import without_timeouts
from tests.support.replica_sites import wait_for_download


class Replica:
    """A replica that polls at a `follow` step or on demand, and downloads in the background."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        stack.enter_context(without_timeouts())
        stack.enter_context(mock.patch.object(ReplicaFreshness, "warn"))  # downloads warn
        self.path = str(Path(stack.enter_context(TemporaryDirectory())).resolve() / "file")
        self.mode = "follow"
        # Index of the oldest model state that the replica may contain.
        self.state = 0
        stack.callback(_end_threads)
        connection = pyrqlite.connect(url, autocommit=True, replica=self.path)
        self._connection = stack.enter_context(closing(connection))

    @property
    def hits(self) -> int:
        """The number of reads served by the replica."""
        reader = replica_reader._files.get(self.path)
        return reader.hits if reader else 0

    def update(self, newest: int, *, is_locked: bool) -> None:
        """Poll the server if the mode calls for it, and wait for any download."""
        if self.mode == "follow":
            self._connection._session.database.record_write(None)
            self._connection.execute("SELECT 1")
            if not is_locked:  # a download may have to add triggers, and would wait for the lock
                wait_for_download(self._connection)
            self.mode, before = "lag", self.hits
            self._connection.execute("SELECT 1")
            if self.hits > before:
                self.state = newest


def _end_threads() -> None:
    """Stop the replica threads, so that a download cannot track the next program's tables."""
    forget_clusters()
    for thread in threading.enumerate():
        if thread.name == "pyrqlite file":
            thread.join(10)
