"""Keep a retry helper from running a function again after it has committed a write.

A helper repeats the whole function after a conflict. If the function has already committed something, or written
to another database, that write would be applied twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from pyrqlite._sql import statement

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
    """

    def __init__(self) -> None:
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
        token = _running.set((*_running.get(), self))
        try:
            yield
        finally:
            _running.reset(token)

    def stop(self, reason: str = _COMMITTED) -> None:
        """Forbid further attempts. The error that would have been retried gets the first `reason` as a note."""
        self._obstacle = self._obstacle or reason

    def limit(self, policy: tenacity.Retrying) -> tenacity.Retrying:
        """Return a copy of `policy` that does not retry after `stop`, or while there are `writers`."""

        def should_retry(state: tenacity.RetryCallState) -> bool:
            if not policy.retry(state):
                return False
            if self.writers:
                self.stop()
            error = state.outcome.exception() if state.outcome else None
            if self._obstacle and error is not None:
                error.add_note(self._obstacle)
            return not self._obstacle

        return policy.copy(retry=should_retry)


def record_commit() -> None:
    """Tell the running retry helpers that a write was applied, or may have been."""
    for attempts in _running.get():
        attempts.stop()
