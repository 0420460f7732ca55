"""The driver's logger, whose handlers may write to the database.

A handler that uses a connection in the middle of a call would disturb that call, or wait for its locks. So the
driver holds its records back until the call has ended, and the transaction too if that has writes or locks. What a
handler itself makes the driver do is not logged: else each record would lead to another.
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
# The functions that run a call. While nothing is logged but warnings, they save the time of a `LoggedCall`.
calls: set[CodeType] = set()
_running: ContextVar[LoggedCall | None] = ContextVar("logged_call", default=None)
# Whether a listener or a handler has started this code. A task that they create inherits it.
in_listener: ContextVar[bool] = ContextVar("in_listener", default=False)
_in_handler: ContextVar[bool] = ContextVar("in_handler", default=False)
# Records of the driver's own threads, which must not wait for a handler, and the warnings of calls that have no
# `LoggedCall`. The next call that ends passes them on.
left_records: deque[logging.LogRecord] = deque(maxlen=20)
# How the last messages began. A program may store them from a queue of its own, outside of any handler.
_beginnings: dict[bytes, None] = {}
_MAX_BEGINNINGS, _BEGINNING = 128, 32


def is_in_handler() -> bool:
    """Return whether a handler of any logger has called this code."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not _HANDLE:
        frame = frame.f_back
    return frame is not None or _in_handler.get()


class LoggedCall:
    """A block that collects the records of one call in `held`, and passes them on at its end if `may_report()`."""

    __slots__ = ("_held", "_may_report", "_token", "bodies", "records")

    def __init__(self, held: deque[logging.LogRecord], may_report: Callable[[], bool]) -> None:
        self._held = held
        self._may_report = may_report
        self.records: list[logging.LogRecord] = []
        self.bodies: list[bytes] = []  # of its last requests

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
        """Return whether this call has written a recent log message of the driver to the database."""
        return any(each in body for each in [*_beginnings] for body in self.bodies)


def _hold(record: logging.LogRecord) -> bool:
    """Return whether the handlers get a record now."""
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
    """Return whether the `_run` of a connection has called this code."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code not in calls:
        frame = frame.f_back
    return frame is not None


def record_request(body: bytes) -> None:
    """Record what the running call sends. If that stores a message of the driver, the call is not logged."""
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
                except Exception:  # it must not look as if the statement had failed
                    logging.Handler().handleError(record)
    finally:
        _in_handler.reset(token)


def _take(records: deque[logging.LogRecord]) -> logging.LogRecord | None:
    with suppress(IndexError):  # threads may share a connection
        return records.popleft()
    return None


logger.addFilter(_hold)
