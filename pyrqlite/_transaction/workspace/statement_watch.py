"""Stop a slow statement in the sandbox, and keep the rest of the process running meanwhile.

A statement stays in the sandbox however long it takes, because nothing could stop its dry run.
SQLite calls a `StatementWatch` every few milliseconds. Signal handlers run in that call too.

rule                                                without it

Under asyncio, a slow statement starts again in a   Other tasks would wait, and could not cancel it.
thread.

A busy event loop pauses until that thread has      The thread would wait for the GIL at each row and
had as much CPU time.                               function call, and could take 50 times as long.

Under gevent, a statement yields to other           The lock's heartbeats would stop, and its lease
greenlets.                                          would expire.

A statement pauses for a fork.                      The fork would wait, and might then copy one of
                                                    SQLite's global locks while it is held.
"""

from collections.abc import Callable
from time import monotonic, thread_time

from pyrqlite._database.state.session import Session, statement_timeout
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._runtime.context import is_in_event_loop, uses_gevent
from pyrqlite._runtime.fork_safety import fork_barrier, pause_for_fork
from pyrqlite._runtime.threads import yield_to_greenlets
from pyrqlite._transport.background import call_in_thread
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import OperationalError

# A statement loses its work when it moves to a thread, so it may first block the loop this long.
_SECONDS_IN_LOOP = 0.25
_SECONDS_PER_TURN = 0.02  # under gevent


class BlocksLoop(Exception):
    """The statement is too slow for the event loop, and has to start again in a thread."""


class StatementWatch:
    """Applies the time limits and interruptions to one run of a statement."""

    def __init__(self, session: Session, timeout: float | None) -> None:
        self._session = session
        self._timeout = timeout
        self._began = monotonic()
        self._yielded_at = self._began
        self._is_in_thread = False
        self._is_stopped = False

        # The CPU seconds of the statement's thread, and the values at the loop's last pause.
        self._thread_cpu = 0.0
        self._thread_cpu_at_pause = 0.0
        self._loop_cpu_at_pause = 0.0

    def stop(self) -> None:
        """Make the statement end at its next check. Any thread may call this."""
        self._is_stopped = True

    def in_thread[T](self, run: Callable[[], T]) -> Flow[T]:
        """Call `run`, which executes the statement, in a new thread."""

        def work() -> T:
            with fork_barrier():
                return run()

        self._is_in_thread = True
        self._loop_cpu_at_pause = thread_time()
        return call_in_thread("pyrqlite statement", work, self.stop, self._next_pause)

    def _next_pause(self) -> float:
        """Return how much more CPU time the loop has used than the thread, since the last call."""
        self._check_limits(monotonic())  # one row can keep the thread from its own check

        loop_cpu = thread_time()
        thread_cpu = self._thread_cpu
        lead = (loop_cpu - self._loop_cpu_at_pause) - (thread_cpu - self._thread_cpu_at_pause)

        self._loop_cpu_at_pause = loop_cpu
        self._thread_cpu_at_pause = thread_cpu
        return min(lead, _SECONDS_IN_LOOP)

    def check(self) -> None:
        """Raise DatabaseError or BlocksLoop if the statement must not continue."""
        pause_for_fork()
        now = monotonic()
        self._check_limits(now)

        self._session.check_open()
        if self._is_stopped:
            raise statement_error("interrupted")
        if self._is_in_thread:
            self._thread_cpu = thread_time()
            return  # the waiting flow calls the application's progress handler

        must_stop = self._session.must_stop
        if must_stop is not None and must_stop():
            raise statement_error("interrupted")

        if uses_gevent():
            if now - self._yielded_at >= _SECONDS_PER_TURN:
                yield_to_greenlets()
                self._yielded_at = monotonic()
        elif now - self._began >= _SECONDS_IN_LOOP and is_in_event_loop():
            raise BlocksLoop

    def _check_limits(self, now: float) -> None:
        if now >= self._session.call_deadline:
            raise OperationalError(
                "the deadline was exceeded while a statement of this transaction was running on "
                "the client: make the statement faster, run a query before the transaction's first "
                "write, or increase `deadline`"
            )

        timeout = statement_timeout(self._session, self._timeout)
        if timeout is not None and now - self._began >= timeout:
            raise OperationalError(
                f"a statement of this transaction timed out after {timeout:g} s on the client, and "
                "was stopped: make the statement faster, run a query before the transaction's first "
                "write, or increase `timeout`"
            )
