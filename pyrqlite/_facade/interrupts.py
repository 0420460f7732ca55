"""Cancel running statements for `interrupt()` and progress handlers.

A write cannot be recalled once it is sent, so it runs to completion and reports its outcome.
"""

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from pyrqlite._database.state.session import pending_writes
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._transport.sans_io import Flow, Send, Sleep, TransportError, interrupt
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.errors import DatabaseError

# The server does not report progress, so we estimate SQLite VM instructions from elapsed time.
_SECONDS_PER_INSTRUCTION = 2e-8
_MIN_INSTRUCTIONS = 5  # every statement executes at least this many
# How often a progress handler is called during a wait. SQLite's busy handler sleeps this long.
_HANDLER_SECONDS = 0.1


class Interrupts:
    """A connection's interrupt counter and progress handler."""

    def __init__(self) -> None:
        self.calls = 0  # number of `interrupt()` calls
        self.handler: Callable[[], object] | None = None
        self.instructions = 0  # VM instructions between handler calls
        self.sleepers: set[Wakeup[None]] = set()

    def interrupt(self) -> None:
        """Interrupt the running statements. Any thread or signal handler may call this."""
        self.calls += 1
        for sleeper in self.sleepers.copy():
            sleeper.set_result(None)


class ProgressMonitor:
    """Decides when to interrupt one running statement."""

    def __init__(self, interrupts: Interrupts) -> None:
        self._interrupts = interrupts
        self._earlier_calls = interrupts.calls
        self._called_at = monotonic()
        self.is_stopped = False

    def must_stop(self) -> bool:
        """Call the progress handler if it is due, and return whether the statement must stop."""
        handler = self._interrupts.handler
        delay = self._interrupts.instructions * _SECONDS_PER_INSTRUCTION
        if self._interrupts.calls != self._earlier_calls:
            self.is_stopped = True

        if handler is not None and not self.is_stopped:
            if monotonic() - self._called_at > delay:
                self._call_handler(handler)
        return self.is_stopped

    def _call_handler(self, handler: Callable[[], object]) -> None:
        try:
            self.is_stopped = bool(handler())
        except Exception:  # as in `sqlite3`
            self.is_stopped = True
        self._called_at = monotonic()

    def watch[T](self, flow: Flow[T]) -> Flow[T]:
        """Run `flow`, raising OperationalError("interrupted") if the statement is cancelled."""
        handler = self._interrupts.handler
        try:
            if handler is not None and self._interrupts.instructions <= _MIN_INSTRUCTIONS:
                self._call_handler(handler)
            if self.is_stopped:
                raise interrupted()

            io_operation = next(flow)
            while True:
                try:
                    io_result = yield from self._wait(io_operation)
                except GeneratorExit:
                    raise
                except BaseException as error:
                    is_cancellation = self.is_stopped and isinstance(error, TransportError)
                    if not is_cancellation:
                        io_operation = flow.throw(error)
                        continue

                if self.is_stopped:
                    error = interrupted()
                    interrupt(flow, io_operation, error)
                    raise error
                io_operation = flow.send(io_result)
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        finally:
            flow.close()

    def _wait(self, io_operation: Any) -> Flow[Any]:
        if pending_writes.get():
            return (yield io_operation)

        if self._interrupts.calls != self._earlier_calls:
            self.is_stopped = True
            return None

        if isinstance(io_operation, Send) and io_operation.request.kind.repeatable:
            request = io_operation.request._replace(is_cancelled=self.must_stop)
            return (yield io_operation._replace(request=request))
        if not isinstance(io_operation, Sleep):
            return (yield io_operation)
        return (yield from self._sleep(io_operation))

    def _sleep(self, sleep: Sleep) -> Flow[None]:
        """Perform a sleep that an interrupt or the progress handler can end early."""
        end = monotonic() + sleep.seconds
        woken: Wakeup[None] = Wakeup()
        if sleep.wakeup is not None:
            sleep.wakeup.when_done(partial(woken.set_result, None))

        try:
            self._interrupts.sleepers.add(woken)  # before the check, so that no interrupt is missed
            while not self.must_stop() and not woken.done():
                seconds = end - monotonic()
                if seconds <= 0:
                    break
                if self._interrupts.handler is not None:
                    seconds = min(seconds, _HANDLER_SECONDS)
                yield Sleep(seconds, woken)
        finally:
            self._interrupts.sleepers.discard(woken)


def interrupted() -> DatabaseError:
    """Return the error that SQLite raises for an interrupted statement."""
    return statement_error("interrupted")
