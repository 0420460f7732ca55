"""The one connection that writes, and the queue before it.

Calls that wait at the same time share one transaction, and so one sync of the disk; each
stays atomic by a savepoint of its own, and none is answered before the common commit. Where
sharing could be noticed (PRAGMAs, transaction control, a deferred foreign key, a rollback that
a trigger asks for), the common transaction is undone and each call runs alone.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from itertools import groupby
from queue import Empty, SimpleQueue
from time import monotonic
from typing import TypeVar

import apsw

from .execution import ALONE, NESTED, BatchError, Runner, StatementBatch, TransactionSql
from .results import Result
from .session import SqliteSession, StatementError

OPEN_TRANSACTION = "the request left a transaction open: it was rolled back"
BUSY = "another write has kept the database busy for too long: nothing was written"
_MAX_GROUP_SIZE = 128
_CHECK = 0.5  # seconds between two looks at a client that waits
_T = TypeVar("_T")

logger = logging.getLogger(__name__)


class Job:
    """One call on its way through the writer."""

    def __init__(self, call: StatementBatch, run: Runner, *, shareable: bool) -> None:
        self.call = call
        self.shareable = shareable
        self.running = False
        self.finished = False
        self.results: list[Result] = []
        self.error = ""
        self.index = 0
        # Gets an item when the job is finished, and when its thread is to work for all.
        self.wakeup: SimpleQueue[None] = SimpleQueue()
        self._run = run
        self._free = threading.Lock()  # for the first: the writer, or an impatient client

    def begin(self) -> bool:
        """Return whether the job is to be run: False if its client has given up."""
        self.running = self.running or self._free.acquire(blocking=False)
        return self.running

    def give_up(self) -> bool:
        """Return whether the job had not begun, and never will."""
        return self._free.acquire(blocking=False)

    def run(self, session: SqliteSession, bracket: TransactionSql) -> None:
        """Fill in the outcome."""
        self.results, self.error = [], ""
        try:
            self.results = self._run(session, self.call, bracket)
        except BatchError as exc:
            self.error = str(exc)


class Writer:
    """Runs jobs in the order of their arrival. Thread safe."""

    def __init__(
        self,
        open_session: Callable[[], SqliteSession],
        next_index: Callable[[], int],
        schema_changed: Callable[[], None],
    ) -> None:
        self._open_session = open_session
        self._session = open_session()
        self._next_index = next_index
        self._schema_changed = schema_changed
        self._turn = threading.Lock()
        self._waiting: deque[Job] = deque()

    # Ways in

    def submit(self, job: Job) -> Job:
        """Put a job in the queue, and return it. The caller has to ``wait`` for it."""
        self._waiting.append(job)
        return job

    def wait(self, job: Job, *, ignore_time_limit: bool = False) -> None:
        """Run ``job`` in this thread, unless another one takes it along; return when it is done.

        Unless ``ignore_time_limit``, a job that cannot begin within its time limit fails: SQLite cannot always be
        interrupted. If its client is gone, it does not begin.
        """
        start = monotonic()
        while not job.finished:
            if self._turn.acquire(blocking=False):
                try:
                    if not job.finished:
                        self._run_waiting()
                        self._session.limit()  # nothing may interrupt the next step
                        self._session.trim_cache()
                finally:
                    self._end_turn()
                continue
            try:
                job.wakeup.get(timeout=_CHECK)
            except Empty:
                if not ignore_time_limit and _should_give_up(job.call, start) and job.give_up():
                    with suppress(ValueError):  # another thread may have taken it off
                        self._waiting.remove(job)
                    job.error = BUSY
                    return

    def _end_turn(self) -> None:
        """Leave the connection to the thread that waits first: the others sleep until their jobs are finished."""
        self._session.limit()
        self._turn.release()
        with suppress(IndexError):
            self._waiting[0].wakeup.put(None)

    @property
    def waiting(self) -> int:
        """How many jobs nobody has taken yet."""
        return len(self._waiting)

    def inspect(self, action: Callable[[SqliteSession], _T], default: _T) -> _T:
        """What ``action`` finds on the connection; ``default`` while that is at work."""
        if not self._turn.acquire(blocking=False):
            return default
        try:
            return action(self._session)
        finally:
            self._end_turn()

    def exclusively(
        self, action: Callable[[SqliteSession], object], call: StatementBatch | None = None
    ) -> None:
        """Run ``action`` on the connection while nothing else does. Raises BatchError if ``call`` gives up."""
        start = monotonic()
        while not self._turn.acquire(timeout=_CHECK):
            if call and _should_give_up(call, start):
                raise BatchError(BUSY)
        try:
            self._session.control("SELECT 1")  # SQLite keeps an interrupt until the next statement
            action(self._session)
            self._session.generation += 1
            self._schema_changed()
        finally:
            self._end_turn()

    def reopen(self) -> None:
        """Start again with a fresh connection: whatever clients have set in the old one is gone."""
        self.exclusively(self._replace)

    def _replace(self, old: SqliteSession) -> None:
        old.close()
        self._session = self._open_session()

    def close(self, timeout: float) -> bool:
        """Close the connection once what runs has finished; return whether it was closed.

        SQLite cannot interrupt a function. After ``timeout`` seconds (-1: no limit) the connection
        is left to the end of the process: what was acknowledged is stored.
        """
        if not self._turn.acquire(timeout=timeout):
            logger.warning("a statement cannot be interrupted; it ends with the process")
            return False
        self._session.close()
        self._turn.release()
        return True

    # The work

    def _run_waiting(self) -> None:
        jobs: list[Job] = []
        with suppress(IndexError):  # a client that gives up may take the last job at any time
            while self._waiting and len(jobs) < _MAX_GROUP_SIZE:
                jobs.append(self._waiting.popleft())
        try:
            for shareable, members in groupby(jobs, lambda job: job.shareable):
                group = list(members)
                done = shareable and len(group) > 1 and self._run_together(group)
                for job in filter(Job.begin, group):
                    if not done:
                        self._run_alone(job)
                    self._finish(job)
        except BaseException:
            # An interrupt of the thread that happens to work for the others, too.
            self._session.roll_back()
            for job in jobs:
                if not job.finished:
                    job.results, job.error = [], "stopped by a signal, perhaps after the commit"
                    self._finish(job)
            raise

    def _finish(self, job: Job) -> None:
        job.index = self._next_index()
        job.finished = True
        job.wakeup.put(None)

    def _run_alone(self, job: Job) -> None:
        generation = self._session.generation
        try:
            with nullcontext() if job.shareable else self._session.keeping_foreign_keys():
                job.run(self._session, ALONE)
        except Exception:
            logger.exception("write failed")
            job.results, job.error = [], "internal error"
        if self._session.in_transaction:
            # Left open, it would take in the writes of all other clients, and lose them at the end.
            self._session.roll_back()
            job.results, job.error = [], job.error or OPEN_TRANSACTION
        if self._session.generation != generation:
            self._schema_changed()

    def _run_together(self, jobs: list[Job]) -> bool:
        session = self._session
        try:
            session.control("BEGIN IMMEDIATE")
            for job in filter(Job.begin, jobs):
                job.run(session, NESTED)
                if not session.in_transaction or _has_deferred_violation(session):
                    break
            else:
                session.limit()
                session.control("COMMIT")
                return True
        except Exception as exc:
            if not isinstance(exc, StatementError):
                logger.exception("writes failed")
        session.roll_back()
        return False


def _should_give_up(call: StatementBatch, start: float) -> bool:
    return monotonic() >= start + call.time_limit or bool(call.is_gone and call.is_gone())


def _has_deferred_violation(session: SqliteSession) -> bool:
    """Whether a deferred foreign key is violated: alone, the call would have failed by now."""
    return session.connection.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0] != 0
