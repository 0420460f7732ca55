"""The option `local` of one database: its file, and whether the clock that it has to reach is known."""

from __future__ import annotations

import threading
from time import monotonic
from typing import Any

from pyrqlite._database.local import node_file
from pyrqlite._database.local.node_file import NodeFile
from pyrqlite._forks import with_lock
from pyrqlite._plan.regions import Region

# For so long the file may lack what other clients have written.
CLOCK_SECONDS = 1.0
# Connections that differ in their user or in other options have one each.
_in_use: set[FileFreshness] = set()


class FileFreshness:
    """How fresh a node's file has to be to answer reads, for the connections of one database.

    The file answers reads once its clock has reached the latest time that this process knows: that of its own
    writes, of every answer of the leader, and what the leader says when it is asked. While the file is in use, a
    thread asks (`_file_poller.py`). A read has to ask after each opening of the file (a node that has restarted
    shows older rows for a while), and after a write whose time is not known.
    """

    _lock: Any

    def __init__(self, path: str) -> None:
        with_lock(self, FileFreshness.retire_poller)
        self._path = path
        self.file: NodeFile | None = None
        # The number of the database, by which files of other clusters are recognized; 0 if it is not known.
        self.database = 0
        self._unseen_writes = 0
        self._asked_in = (0, 0)
        # When the leader was last asked for its clock, by monotonic().
        self.asked_at = self._valid_until = self._retry_at = 0.0
        # A read has wanted the file since the poller has last looked.
        self.is_used = False
        # No leader answers, and reads at the level none take the file as it is. Only a replica allows that.
        self.is_cut_off = False
        self._has_poller = False
        self.closed = threading.Event()
        if path != "auto":
            self.open(path)
        _in_use.add(self)

    def open(self, path: str) -> NodeFile:
        """Use the file at this path. Raises InterfaceError if this process must not open it."""
        node_file.check_access(path)
        with self._lock:  # several threads may have found it
            if self.file is None:
                self.file = node_file.acquire(path)
                self._retry_at = 0.0
            return self.file

    def close(self) -> None:
        """Release the file."""
        _in_use.discard(self)
        self.closed.set()
        if self.file is not None:
            node_file.release(self.file)

    def claim_poller(self) -> bool:
        """Return whether the caller has to start the thread that keeps the file fresh."""
        with self._lock:
            had_poller, self._has_poller = self._has_poller, True
        return not had_poller

    def retire_poller(self) -> None:
        """Record that there is no such thread."""
        self._has_poller = False

    @property
    def poll_seconds(self) -> float:
        """The time from the start of one poll to that of the next. The rest of the second is for its answer."""
        return 0.4 * CLOCK_SECONDS

    @property
    def state(self) -> tuple[int, int]:
        """What changes when the leader has to be asked again."""
        return (self.file.generation if self.file is not None else 0, self._unseen_writes)

    def knows_clock(self) -> bool:
        """Return whether the leader has been asked for its clock lately enough."""
        return (
            monotonic() < self._valid_until
            and self.file is not None
            and self._asked_in == (self.file.generation, self._unseen_writes)  # `state`, but faster
        )

    def needs_refresh(self, time: int) -> bool:
        """Return whether a read that has to see this time should ask for something first."""
        return not self.knows_clock()

    @property
    def is_same(self) -> bool:
        """Whether nothing has happened since then that makes the latest known time too early."""
        return self._asked_in == self.state

    def record_clock(self, state: tuple[int, int], asked_at: float, database: int) -> None:
        """Record that the leader was asked for its clock at this time by monotonic(), in this `state`."""
        with self._lock:
            if asked_at + CLOCK_SECONDS >= self._valid_until:  # else a later question was faster
                self.database, self._asked_in = database, state
                self.asked_at, self._valid_until = asked_at, asked_at + CLOCK_SECONDS
            self._retry_at = 0.0

    def expect(self, writes: frozenset[Region]) -> None:
        """Record the regions of a write that this process is about to send. Only a replica has a use for them."""

    def may_lack_writes(self, *, of_machine: bool) -> bool:
        """Return whether a poll could bring writes: any, or those of this machine. A node's file needs none."""
        return False

    def record_write(self, *, knows_time: bool) -> None:
        """Record that this process has written something. The other users of the file never know at what time."""
        for each in [*_in_use]:
            if each._path == self._path and not (knows_time and each is self):
                with each._lock:
                    each._unseen_writes += 1

    def pause(self, seconds: float) -> None:
        """Ask neither the leader nor for a file for so long, or until the present question is answered."""
        self._retry_at = monotonic() + seconds

    @property
    def is_paused(self) -> bool:
        """Whether to ask later."""
        return monotonic() < self._retry_at
