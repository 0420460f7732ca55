"""Track how fresh the replica is: the state that reading threads share with the poller's thread.

Readers never write to the file. If it may be too old they `ask` for a round of the poller, which ends with a
`report`. Without this state each read would have to ask the leader whether the file is up to date.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from operator import attrgetter
from time import monotonic
from typing import Any

from pyrqlite._database.state.session import Session
from pyrqlite._fork_safety import with_lock
from pyrqlite._logging import logger
from pyrqlite._plan.conflicts.regions import Region
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY, Capabilities
from pyrqlite._replica import file_reader
from pyrqlite._replica.lock_file import mark_write, read_marks
from pyrqlite._replica.offline_metadata import StoredDatabase
from pyrqlite.errors import Error

# For so long the file may lack what other clients have written.
CLOCK_SECONDS = 1.0
# These problems are often symptoms, so they are not logged after another one.
IS_LATE, NEEDS_DOWNLOAD = "is not up to date yet", "needs a download"
# A process may have several for one path, if its connections differ in their user or other options.
_in_use: set[ReplicaFreshness] = set()


class ReplicaFreshness:
    """How fresh a replica is. Readers never write to it: they ask the poller, and wait for its round."""

    _lock: Any

    def __init__(self, path: str, capabilities: Capabilities) -> None:
        """`path` is a real path, which `check_path` has accepted."""
        self.path, self._capabilities = path, capabilities
        self.reader = file_reader.acquire(path)
        # The number of the database, by which files of other clusters are recognized; 0 if it is not known.
        self.database = 0
        # How many writes of this process had no known time, and how many of those the last poll has shown.
        self.untimed_writes = self._polled_writes = 0
        # When the last poll began, and until when it is recent enough, by monotonic().
        self.asked_at = self._valid_until = 0.0
        # A read has wanted the file since the poller has last looked.
        self.is_used = False
        self.closed = threading.Event()
        # The clock of the file after the poller's last round, and the latest one that a reader has asked for.
        self.time = self.wanted_time = 0
        # Readers need a poll that began after this time, by monotonic().
        self.wanted_poll = 0.0
        # Why the nodes answer; None if a poll is all that the file may need.
        self.problem: str | None = None
        # A problem that only the user can solve. Reads raise it.
        self.error: Error | None = None
        # None unless the file is a replica of this cluster.
        self.stored: StoredDatabase | None = None
        # The poller has tried to load `stored` from the file.
        self.has_looked = False
        # The latest own writes. The next poll asks for the rows of their tables at once.
        self.write_sets: deque[frozenset[Region]] = deque(maxlen=100)
        self._warned: set[str] = set()
        self._forget_poller()
        with_lock(self, ReplicaFreshness._forget_poller)
        _in_use.add(self)

    def _forget_poller(self) -> None:
        self.wake = threading.Event()
        self._has_poller = False
        # A download is due, but no connection was open; and a read has come since.
        self.download_awaits_read = self._is_download_requested = False
        # No leader answers, and reads at the level none take the file as it is.
        self.is_cut_off = False
        # Readers wait for the round that runs, or for the next one.
        self._round: Future[None] | None = None
        self._next_round: Future[None] | None = None
        self.problem = self.error = None

    def close(self) -> None:
        """Release the file, and end the poller's thread."""
        _in_use.discard(self)
        self.closed.set()
        file_reader.release(self.reader)
        self.wake.set()

    def claim_poller(self) -> bool:
        """Return whether the caller has to start the thread that keeps the file fresh."""
        with self._lock:
            had_poller, self._has_poller = self._has_poller, True
        return not had_poller

    def request_download(self) -> None:
        """Let a download begin that has waited for a read."""
        with self._lock:
            self.download_awaits_read, self._is_download_requested = False, True
            self.wake.set()

    def take_download_request(self) -> bool:
        """Return whether a read has requested a download since the last call."""
        with self._lock:
            is_requested, self._is_download_requested = self._is_download_requested, False
        return is_requested

    def retire_poller(self) -> None:
        """Record that there is no poller. The next read starts one, and waits for its first round."""
        with self._lock:
            self.begin_round()
            self.report(None)
            self._has_poller = False

    def knows_clock(self) -> bool:
        """Return whether the last poll is recent, and followed this process's writes of unknown time."""
        return monotonic() < self._valid_until and self._polled_writes == self.untimed_writes

    @property
    def has_polled_own_writes(self) -> bool:
        """Whether a poll has followed each write of this process whose time is not known."""
        return self._polled_writes == self.untimed_writes

    def record_poll(self, untimed_writes: int, asked_at: float, database: int) -> None:
        """Record a poll that began at this time by monotonic(), after so many `untimed_writes`."""
        with self._lock:
            if asked_at + CLOCK_SECONDS >= self._valid_until:  # else a later poll was faster
                self.database, self._polled_writes = database, untimed_writes
                self.asked_at, self._valid_until = asked_at, asked_at + CLOCK_SECONDS

    def needs_refresh(self, time: int) -> bool:
        """Return whether the file may be too old for a read that has to see this time."""
        return not self.knows_clock() or self.time < time or self.problem is not None

    def expect(self, writes: frozenset[Region]) -> None:
        """Record the regions of a write that this process is about to send."""
        self.write_sets.append(writes)

    def record_write(self, *, knows_time: bool) -> None:
        """Record a write of this process, also for the file's other users, who never know its time."""
        for each in [*_in_use]:
            if each.path == self.path and not (knows_time and each is self):
                with each._lock:
                    each.untimed_writes += 1
        mark_write(self.path)

    def may_lack_writes(self, *, of_machine: bool) -> bool:
        """Return whether a poll could bring writes: any, or those of the processes of this machine."""
        if not of_machine:
            return True
        polled, last = read_marks(self.path)
        return polled != last

    def ask(self, time: int, polled_after: float = 0.0) -> Future[None]:
        """Ask the poller for a round. Return a future that is done when the round has succeeded or failed.

        The file's clock should reach `time`, by a poll that begins after `polled_after` (by monotonic()).
        """
        with self._lock:
            self.wanted_poll = max(self.wanted_poll, polled_after)
            self.wanted_time = max(self.wanted_time, time)
            if self._next_round is None:
                self._next_round = Future()
                self._next_round.set_running_or_notify_cancel()  # now no reader can cancel it
            self.wake.set()
            return self._next_round

    def give_up(self, awaited: Future[None]) -> None:
        """Record that a reader's wait has timed out, so that no other waits until the poller reports."""
        with self._lock:
            if not awaited.done() and self.problem is None:
                self.problem = IS_LATE
                self._set_cut_off(True)

    def _set_cut_off(self, is_cut_off: bool) -> None:
        if is_cut_off and self.stored is not None:
            self.database = self.stored.number
            if self._capabilities.sqlite_version is None and (
                result := self.stored.result_of(CAPABILITIES_QUERY)
            ):
                self._capabilities.record_result(result)
        self.is_cut_off = is_cut_off and self.stored is not None

    def begin_round(self) -> int | None:
        """Start a round of the poller. Return the time that readers wait for; None if none waits."""
        with self._lock:
            self.wake.clear()
            self._round, self._next_round = self._next_round, None
            wanted, self.wanted_time = self.wanted_time, 0
            return None if self._round is None else wanted

    def report(
        self, problem: str | None, error: Error | None = None, *, is_cut_off: bool = False
    ) -> None:
        """Record why the file cannot answer, or None if it can, and wake the readers."""
        with self._lock:
            self.problem, self.error = problem, error
            self._set_cut_off(is_cut_off)
            woken, self._round = [self._round], None
            if problem is None:
                self._warned.clear()
            else:
                woken.append(self._next_round)
                self._next_round = None
            for future in filter(None, woken):
                future.set_result(None)

    def warn(self) -> None:
        """Log the problem, once until the file has answered again."""
        with self._lock:
            problem = self.problem
            if problem is None:
                return
            kind = problem.partition(":")[0]  # the details differ from one attempt to the next
            if kind in self._warned or (self._warned and kind in (IS_LATE, NEEDS_DOWNLOAD)):
                return
            self._warned.add(kind)
        is_first = not (self.database or self.stored or self.reader.is_damaged)
        if is_first and kind in (IS_LATE, NEEDS_DOWNLOAD):
            logger.info("the replica %s is new. The nodes answer until it is downloaded", self.path)
            return
        others = ", but at the level none they take it as it is" if self.is_cut_off else ""
        logger.warning("the replica %s %s. Reads go to the nodes%s", self.path, problem, others)


# For a session with a replica, which the core knows only by its protocol. It costs no call of Python code.
freshness_of: Callable[[Session], ReplicaFreshness] = attrgetter("database.replica.freshness")
