"""Decide whether a retry helper may call its function again.

A retry helper reruns the whole function after a conflict. If the function has already committed a
write, or written to another database, a retry would apply that write twice.

The function may catch the conflict and then return normally or raise an unrelated exception, so
transactions report conflicts directly to this module.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from pyrqlite._runtime.context import set_temporarily
from pyrqlite._sql import statement
from pyrqlite.errors import SerializationError

if TYPE_CHECKING:
    import tenacity

_COMMITTED = (
    "The function was not retried because it has already committed a write or written to "
    "another database. "
    "That write was not rolled back."
)
_ATTEMPTS_WITHOUT_LOCK = 3

# Retry helpers can be nested, and a commit stops all of them. Tasks inherit this variable; a new
# thread counts as a separate client.
_running: ContextVar[tuple[Attempts, ...]] = ContextVar("attempts", default=())


class Attempts:
    """Track whether a function can safely be retried after a conflict.

    Use this class to write a retry helper for another framework, with one instance per call of the
    helper. Commits on pyrqlite connections are detected automatically. The helper must report
    writes to other databases, by calling `stop` or by adding the connection to the `writers` set
    until it rolls back.

    Args:
        translate: Converts the driver's `SerializationError` to the framework exception that the
            retry policy expects.

    Example:
        >>> connection = pyrqlite.connect(":memory:")
        >>> attempts = pyrqlite.hooks.Attempts()
        >>> for retry in attempts.limit(pyrqlite.conflict_retry()):
        ...     with retry, attempts.attempt(), connection.transaction():
        ...         attempts.prevent_starvation(connection)
        ...         connection.execute("SELECT 1").fetchone()[0]
        1
        >>> connection.close()
    """

    def __init__(
        self, translate: Callable[[SerializationError], Exception] = lambda error: error
    ) -> None:
        self._translate = translate
        self._count = 0
        self._conflict: SerializationError | None = None
        self._obstacle: str | None = None
        # Connections to other databases that have written and have not rolled back.
        self.writers: set[object] = set()

    @staticmethod
    def running() -> tuple[Attempts, ...]:
        """Return the instances that are active in this thread or task, outermost first."""
        return _running.get()

    @staticmethod
    def may_write(sql: str) -> bool:
        """Return whether `sql` may modify data.

        The statement may be in any SQL dialect. A SELECT always counts as read-only.
        """
        return statement.may_write(sql)

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Return a context manager that wraps one attempt, including its commit."""
        self._conflict = None
        self._count += 1
        with set_temporarily(_running, (*_running.get(), self)):
            yield

    def prevent_starvation(self, connection: Any) -> None:
        """From the fourth attempt, make the connection's next statement lock the database.

        Call this in each attempt, after beginning the transaction. It does no I/O. Without the
        lock, short writes could overtake a long transaction every time.

        Args:
            connection: The synchronous or asyncio driver connection that is being retried.
        """
        if self._count > _ATTEMPTS_WITHOUT_LOCK:
            connection._request_lock()

    def stop(self, reason: str = _COMMITTED) -> None:
        """Prevent further attempts.

        Args:
            reason: Added as a note to the exception that would have been retried. If `stop` is
                called more than once, the first reason is used.
        """
        self._obstacle = self._obstacle or reason

    def raise_caught_conflict(self) -> None:
        """Raise the conflict that aborted a transaction during this attempt, if any.

        Call this when the function returned normally but the framework will not commit.

        Raises:
            ~pyrqlite.SerializationError: The recorded conflict, as converted by `translate`.
        """
        if self._conflict is not None:
            raise self._translate(self._conflict)

    def limit(self, policy: tenacity.Retrying) -> tenacity.Retrying:
        """Restrict a retry policy so that it never repeats a committed write.

        Args:
            policy: A `tenacity <https://tenacity.readthedocs.io/>`__ retry policy.

        Returns:
            A copy of `policy` that does not retry after `stop` or while `writers` is non-empty.
            It also retries an exception that wraps or follows a conflict, provided that `policy`
            would retry the conflict itself.
        """

        def should_retry(state: tenacity.RetryCallState) -> bool:
            if not (policy.retry(state) or self._retries_hidden_conflict(policy, state)):
                return False

            if self.writers:
                self.stop()

            error = state.outcome.exception() if state.outcome else None
            if self._obstacle and error is not None:
                error.add_note(self._obstacle)
            return not self._obstacle

        return policy.copy(retry=should_retry)

    def _retries_hidden_conflict(
        self, policy: tenacity.Retrying, state: tenacity.RetryCallState
    ) -> bool:
        error = state.outcome.exception() if state.outcome else None
        if not isinstance(error, Exception):  # never retry an interrupt or a cancellation
            return False

        conflict = self._conflict or _conflict_among_causes(error)
        if conflict is None:
            return False

        translated = self._translate(conflict)
        state = copy.copy(state)
        state.set_exception((type(translated), translated, None))
        return policy.retry(state)


def _conflict_among_causes(error: BaseException) -> SerializationError | None:
    """Return the first SerializationError in the `__cause__` chain of `error`, or None.

    This finds conflicts that `record_conflict` missed, such as those raised in a worker thread.
    """
    seen = set()  # causes can form a cycle
    while error.__cause__ is not None and id(error) not in seen:
        seen.add(id(error))
        error = error.__cause__
        if isinstance(error, SerializationError):
            return error
    return None


def record_conflict(error: SerializationError) -> None:
    """Tell the innermost running retry helper that a conflict has aborted a transaction."""
    if running := _running.get():
        running[-1]._conflict = error


def stop_retry_helpers() -> None:
    """Tell the running retry helpers that a write was applied, or may have been."""
    for attempts in _running.get():
        attempts.stop()
