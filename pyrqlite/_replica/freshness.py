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
from time import time as wall_clock
from typing import Any

from pyrqlite._database.state.session import CallOptions, Session
from pyrqlite._fork_safety import with_lock
from pyrqlite._logging import logger
from pyrqlite._plan.conflicts.conflict_ranges import ConflictRange
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY, Capabilities
from pyrqlite._replica import replica_reader
from pyrqlite._replica.lock_file import MARK, SyncProgress, WriteMark
from pyrqlite._replica.offline_metadata import StoredDatabase
from pyrqlite.errors import Error

# For so long the file may lack what other clients have written, unless `freshness` is set.
CLOCK_SECONDS = 1.0
# These problems are often symptoms, so they are not logged after another one.
IS_LATE, NEEDS_DOWNLOAD = "is not up to date yet", "needs a download"


class ReplicaFreshness:
    """How fresh a replica is. Readers never write to it: they ask the poller, and wait for its round."""

    _lock: Any

    def __init__(self, path: str, capabilities: Capabilities) -> None:
        """`path` is a real path, which `check_path` has accepted."""
        self.path, self._capabilities = path, capabilities
        self.reader = replica_reader.acquire(path)
        # The number of the database, by which files of other clusters are recognized; 0 if it is not known.
        self.database = 0
        # How many writes of this process had no known time, and how many of those the last poll has shown.
        self.untimed_writes = self._polled_writes = 0
        # The mark of the machine's last write, and the one that the last poll has shown; None before the first.
        self.mark = WriteMark(path)
        self._polled_mark: bytes | None = None
        # When the last poll began, and the last one at the level linearizable, by monotonic().
        self.asked_at = self._confirmed_at = 0.0
        # `asked_at` by the wall clock, which goes on while the machine sleeps, but may be set back.
        self._asked_at_wall = 0.0
        self.closed = threading.Event()
        # The clock of the file after the poller's last round, and the latest one that a reader has asked for.
        self.time = self.wanted_time = 0
        # Readers need a linearizable poll that began after this time, by monotonic().
        self.wanted_poll = 0.0
        # Why the nodes answer; None if a poll is all that the file may need.
        self.problem: str | None = None
        # A problem that only the user can solve. Reads raise it.
        self.error: Error | None = None
        # None unless the file is a replica of this cluster.
        self.stored: StoredDatabase | None = None
        # The poller has tried to load `stored` from the file.
        self.has_inspected = False
        # The latest own writes. The next poll asks for the rows of their tables at once.
        self.write_sets: deque[frozenset[ConflictRange]] = deque(maxlen=100)
        self._warned: set[str] = set()
        self._forget_poller()
        with_lock(self, ReplicaFreshness._forget_poller)

    def _forget_poller(self) -> None:
        self.wake = threading.Event()
        self._has_poller = False
        # A download is due, but no connection was open; and a read has come since.
        self.download_awaits_read = self._is_download_requested = False
        # A read has wanted the file since the poller has last looked.
        self.is_used = False
        # The running round has brought all that its readers have asked for.
        self._has_served = False
        # No leader answers, and reads at the level none take the file as it is.
        self.is_cut_off = False
        # Readers wait for the round that runs, or for the next one.
        self._round: Future[bool] | None = None
        self._next_round: Future[bool] | None = None
        self.problem = self.error = None

    def close(self) -> None:
        """Release the file, and end the poller's thread."""
        self.mark.unmap()
        self.closed.set()
        replica_reader.release(self.reader)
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
        """Record that there is no poller. The next read starts one."""
        with self._lock:
            self.begin_round()
            self.report(None)
            self._has_poller = self.is_used = False

    def is_fresh(self, scope_began: float, options: CallOptions) -> bool:
        """Return whether the last poll is enough for a read whose unit of work began then, by monotonic()."""
        # This is `age` and `has_polled_commits`, written out since each read runs it.
        max_age = options.max_age or CLOCK_SECONDS
        return (
            self.mark.memory[MARK] == self._polled_mark
            and self._polled_writes == self.untimed_writes
            and (self._confirmed_at >= scope_began or options.allows_stale)
            and monotonic() - self.asked_at < max_age
            and wall_clock() - self._asked_at_wall < max_age
        )

    @property
    def age(self) -> float:
        """The seconds since the last poll began, with those in which the machine has slept."""
        return max(monotonic() - self.asked_at, wall_clock() - self._asked_at_wall)

    def has_polled_commits(self, scope_began: float, options: CallOptions) -> bool:
        """Return whether a poll has followed the writes of this machine, and the start of a read's unit of work."""
        return (
            self.mark.memory[MARK] == self._polled_mark
            and self.has_polled_own_writes
            and (self._confirmed_at >= scope_began or options.allows_stale)
        )

    def want_poll(self, scope_began: float, options: CallOptions) -> None:
        """Have the next round bring what a read lacks, and do not wake the poller for it."""
        max_age = options.max_age or CLOCK_SECONDS
        with self._lock:
            if not options.allows_stale:
                self.wanted_poll = max(self.wanted_poll, min(scope_began, monotonic()))
            if self.age >= max_age:
                self.wanted_poll = max(self.wanted_poll, monotonic() - max_age)

    @property
    def has_polled_own_writes(self) -> bool:
        """Whether a poll has followed each write of this process whose time is not known."""
        return self._polled_writes == self.untimed_writes

    def record_poll(
        self,
        untimed_writes: int,
        progress: SyncProgress,
        epoch: float,
        database: int,
        *,
        serves: bool,
    ) -> None:
        """Record the last poll, which followed so many `untimed_writes`.

        `epoch` is when monotonic() began by the wall clock. `serves`: it is enough for the readers of this round.
        """
        with self._lock:
            self.database, self._polled_writes = database, untimed_writes
            self.asked_at, self._asked_at_wall = progress.polled_at, epoch + progress.polled_at
            self._confirmed_at, self._polled_mark = progress.confirmed_at, progress.polled_mark
            self._has_served = serves

    def expect(self, writes: frozenset[ConflictRange]) -> None:
        """Record the regions of a write that this process is about to send."""
        self.write_sets.append(writes)

    def record_write(self, *, knows_time: bool) -> None:
        """Record a write of this process, also for the file's other users, who never know its time."""
        if not knows_time:
            with self._lock:
                self.untimed_writes += 1
        self.mark.change()

    def ask(self, time: int) -> Future[bool]:
        """Ask the poller for a round, in which the file's clock should reach `time`.

        The future tells whether the file then has this machine's writes so far, and what `want_poll` has asked for.
        """
        with self._lock:
            self.wanted_time = max(self.wanted_time, time)
            if self._next_round is None:
                self._next_round = Future()
                self._next_round.set_running_or_notify_cancel()  # now no reader can cancel it
            self.wake.set()
            return self._next_round

    def give_up(self, awaited: Future[bool]) -> None:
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
            self._has_served = False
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
                future.set_result(self._has_served and problem is None)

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
