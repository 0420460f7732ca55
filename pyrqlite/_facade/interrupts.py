"""End the wait for a statement, because of `interrupt()` or of a progress handler.

A write that was sent cannot be taken back. So it runs to its end, and the program learns its outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Any, TypeVar

from pyrqlite._database.state.session import pending_writes
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._transport.sans_io import Flow, Send, Sleep, TransportError, interrupt
from pyrqlite.errors import DatabaseError

T = TypeVar("T")

# The server does not tell its progress. SQLite takes about so long for an instruction.
_SECONDS_PER_INSTRUCTION = 2e-8
_MIN_INSTRUCTIONS = 5  # of any statement
_MAX_SLEEP = 0.01


class Interrupts:
    """What can end the statements of a connection."""

    def __init__(self) -> None:
        self.calls = 0  # of `interrupt()`
        self.handler: Callable[[], object] | None = None
        self.instructions = 0  # between two calls of the handler


class ProgressMonitor:
    """The progress of one statement."""

    def __init__(self, interrupts: Interrupts) -> None:
        self._interrupts = interrupts
        self._earlier_calls = interrupts.calls
        self._asked_at = monotonic()
        self.is_stopped = False

    def must_stop(self) -> bool:
        """Return whether the statement has to end. If the handler is due, this calls it."""
        handler, delay = (
            self._interrupts.handler,
            self._interrupts.instructions * _SECONDS_PER_INSTRUCTION,
        )
        self.is_stopped |= self._interrupts.calls != self._earlier_calls
        if handler is not None and not self.is_stopped and monotonic() - self._asked_at > delay:
            self._ask(handler)
        return self.is_stopped

    def _ask(self, handler: Callable[[], object]) -> None:
        try:
            self.is_stopped = bool(handler())
        except Exception:  # as in `sqlite3`
            self.is_stopped = True
        self._asked_at = monotonic()

    def watch(self, flow: Flow[T]) -> Flow[T]:
        """Run a flow until the statement has to end. Then raise OperationalError, "interrupted"."""
        handler = self._interrupts.handler
        try:
            if handler is not None and self._interrupts.instructions <= _MIN_INSTRUCTIONS:
                self._ask(handler)
            if self.is_stopped:
                raise interrupted()
            io_operation = next(flow)
            while True:
                try:
                    io_result = yield from self._wait(io_operation)
                except GeneratorExit:
                    raise
                except BaseException as error:
                    if not (self.is_stopped and isinstance(error, TransportError)):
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
            return (
                yield io_operation._replace(
                    request=io_operation.request._replace(is_cancelled=self.must_stop)
                )
            )
        if not isinstance(io_operation, Sleep):
            return (yield io_operation)
        end = monotonic() + io_operation.seconds
        while (left := end - monotonic()) > 0 and not self.must_stop():
            yield io_operation._replace(seconds=min(left, _MAX_SLEEP))
            if io_operation.wakeup is not None and io_operation.wakeup.done():
                break
        return None


def interrupted() -> DatabaseError:
    """Return the error of SQLite for a statement that was ended."""
    return statement_error("interrupted")
