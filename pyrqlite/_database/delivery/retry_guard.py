"""Decide whether a retry helper runs its function again.

A helper repeats the whole function after a conflict. If the function has already committed something, or written
to another database, that write would be applied twice.

The function may catch a conflict, and then fail with an unrelated exception or none at all. So a transaction
reports its conflict here directly.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from pyrqlite._sql import statement
from pyrqlite.errors import SerializationError

if TYPE_CHECKING:
    import tenacity

_COMMITTED = (
    "The function is not run again: it has already committed a write, or written to another database. "
    "That write stays."
)

# Helpers can be nested, and a commit counts for all of them. Tasks inherit this; a new thread is another client.
_running: ContextVar[tuple[Attempts, ...]] = ContextVar("attempts", default=())


class Attempts:
    """The attempts of one call of a retry helper. Use it to write a helper for another framework.

    The driver notes what its own connections commit. The helper notes the writes to other databases.

    Args:
        translate: Converts the driver's `SerializationError` to the framework's exception, which the retry
            policy expects.
    """

    def __init__(
        self, translate: Callable[[SerializationError], Exception] = lambda error: error
    ) -> None:
        self._translate = translate
        self._conflict: SerializationError | None = None
        self._obstacle: str | None = None
        # The connections to other databases that have written, and have not rolled back.
        self.writers: set[object] = set()

    @staticmethod
    def running() -> tuple[Attempts, ...]:
        """Return the `Attempts` of each retry helper that is running in this thread or task, outermost first."""
        return _running.get()

    @staticmethod
    def may_write(sql: str) -> bool:
        """Return whether a statement for any database may change data. A SELECT counts as a read."""
        return statement.may_write(sql)

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Return a context manager for one attempt. The attempt's commit has to be inside the block."""
        self._conflict = None
        token = _running.set((*_running.get(), self))
        try:
            yield
        finally:
            _running.reset(token)

    def stop(self, reason: str = _COMMITTED) -> None:
        """Forbid further attempts. The error that would have been retried gets the first `reason` as a note."""
        self._obstacle = self._obstacle or reason

    def raise_caught_conflict(self) -> None:
        """Raise the conflict that aborted a transaction during this attempt, if there was one.

        Call it when the function has returned normally but the framework will not commit.
        """
        if self._conflict is not None:
            raise self._translate(self._conflict)

    def limit(self, policy: tenacity.Retrying) -> tenacity.Retrying:
        """Return a copy of `policy` that does not retry after `stop`, or while there are `writers`.

        If `policy` rejects an exception that wraps or follows a conflict, it is asked about that conflict too.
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
        translated, state = self._translate(conflict), copy.copy(state)
        state.set_exception((type(translated), translated, None))
        return policy.retry(state)


def _conflict_among_causes(error: BaseException) -> SerializationError | None:
    """Find a conflict that was not recorded, such as one raised in a worker thread."""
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


def record_commit() -> None:
    """Tell the running retry helpers that a write was applied, or may have been."""
    for attempts in _running.get():
        attempts.stop()
