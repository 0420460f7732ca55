"""The driver's logger, which is safe to use with handlers that write to the database.

A handler that used a connection in the middle of a call could disturb that call or block on its
locks. Records are therefore buffered until the call ends, or until the transaction ends if it has
writes or locks. Calls made by a handler are not logged, which prevents infinite recursion.
"""

from __future__ import annotations

import logging
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from types import CodeType, FrameType

logger = logging.getLogger("pyrqlite")

_HANDLE = logging.Handler.handle.__code__
# The code objects of the connections' `_run` methods. They skip `LoggedCall` for speed when only
# warnings are logged, so `_is_in_call` looks for them on the stack.
calls: set[CodeType] = set()
_running: ContextVar[LoggedCall | None] = ContextVar("logged_call", default=None)
# Whether the current code was called by a listener or a log handler. Child tasks inherit this.
in_listener: ContextVar[bool] = ContextVar("in_listener", default=False)
_in_handler: ContextVar[bool] = ContextVar("in_handler", default=False)
# Records to emit when the next call ends. They come from calls without a `LoggedCall`, and from the
# driver's background threads, which must not block on a handler.
left_records: deque[logging.LogRecord] = deque(maxlen=20)
# Prefixes of recent log messages, used to detect an application that writes these messages to the
# database from a queue, outside any handler.
_beginnings: dict[bytes, None] = {}
_MAX_BEGINNINGS, _BEGINNING = 128, 32


def is_in_handler() -> bool:
    """Return whether the current code is running inside any log handler."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not _HANDLE:
        frame = frame.f_back
    return frame is not None or _in_handler.get()


class LoggedCall:
    """A context manager that buffers a call's log records.

    On exit, the records are added to `held`. Everything in `held` is then emitted if `may_report()`
    returns true.
    """

    __slots__ = ("_held", "_may_report", "_token", "bodies", "records")

    def __init__(self, held: deque[logging.LogRecord], may_report: Callable[[], bool]) -> None:
        self._held = held
        self._may_report = may_report
        self.records: list[logging.LogRecord] = []
        self.bodies: list[bytes] = []  # the most recent request bodies

    def __enter__(self) -> None:
        self._token = _running.set(self)

    def __exit__(self, *_: object) -> None:
        try:
            _running.reset(self._token)
        except ValueError:  # the garbage collector ends a task in another context
            return
        if in_listener.get():  # the call that is being reported to the listener has not ended
            return
        if self.records and not self._stores_message():
            self._held.extend(self.records)
        if (self._held or left_records) and self._may_report() and not is_in_handler():
            _pass_on(self._held)

    def _stores_message(self) -> bool:
        """Return whether this call's requests contain one of the driver's recent log messages."""
        return any(each in body for each in [*_beginnings] for body in self.bodies)


def _hold(record: logging.LogRecord) -> bool:
    """Return whether a log record can be emitted immediately.

    A record from a running call or a background thread is buffered instead. A record produced
    inside a log handler is dropped.
    """
    if is_in_handler():
        return False
    if (call := _running.get()) is not None:
        call.records.append(record)
    elif threading.current_thread().name.startswith("pyrqlite ") or _is_in_call():
        left_records.append(record)
    else:
        return True
    return False


def _is_in_call() -> bool:
    """Return whether a connection's `_run` method is on the stack."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code not in calls:
        frame = frame.f_back
    return frame is not None


def record_request(body: bytes) -> None:
    """Save a request body, to check later whether the current call wrote a log message.

    A call that writes one of the driver's log messages to the database is not logged, because that
    could cause an endless loop.
    """
    if _beginnings and (call := _running.get()) is not None:
        call.bodies = [*call.bodies[-3:], body]


def _pass_on(held: deque[logging.LogRecord]) -> None:
    token = _in_handler.set(True)
    try:
        for records in (left_records, held):
            while record := _take(records):
                _beginnings[record.getMessage().encode(errors="replace")[:_BEGINNING]] = None
                for old in [*_beginnings][:-_MAX_BEGINNINGS]:
                    _beginnings.pop(old, None)
                try:
                    logger.callHandlers(record)
                except Exception:  # a handler error must not look like a failed statement
                    logging.Handler().handleError(record)
    finally:
        _in_handler.reset(token)


def _take(records: deque[logging.LogRecord]) -> logging.LogRecord | None:
    with suppress(IndexError):  # threads may share a connection
        return records.popleft()
    return None


logger.addFilter(_hold)
