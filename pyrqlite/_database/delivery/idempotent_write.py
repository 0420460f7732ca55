"""Resend a write that is safe to repeat, and learn from its key whether it was applied."""

import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from pyrqlite._cluster.failover_errors import IF_NODE_STAYS_DOWN, firewall_error
from pyrqlite._cluster.retry_policies import Retries, with_deadline
from pyrqlite._database.delivery.send import (
    Share,
    send_statements,
)
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.idempotency_keys import (
    IdempotencyKey,
)
from pyrqlite._plan.packing.captured_returning import captured_rows
from pyrqlite._protocol.endpoints import REQUEST, Endpoint
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement
from pyrqlite._transport.sans_io import Flow, RequestKind
from pyrqlite.errors import (
    Attempt,
    Error,
    OperationalError,
    OutcomeUnknownError,
)
from pyrqlite.events import record_retry

# The retry period starts when the failed attempt was sent, but at most this many seconds before the
# failure. Detecting a frozen node takes this long, so any earlier time was presumably spent running
# the write.
_NOTICE_SECONDS = 5.0
# Minimum timeout per attempt, even past the deadline: a cluster that has just recovered can still
# report the outcome.
_LAST_ATTEMPT_SECONDS = 1.0


class StoredCounts(NamedTuple):
    """The row count, rowid and RETURNING rows stored with a write's idempotency key."""

    changes: int
    rowid: int | None
    rows: list[list[str]] | None = None

    @classmethod
    def read(cls, text: Any) -> StoredCounts:
        """Parse the text stored with an idempotency key.

        If the text is missing or malformed, the result has a row count of -1.
        """
        with suppress(ValueError, TypeError):
            counts, has_rows, rows = str(text).partition("\n")
            changes, rowid = json.loads(counts)
            if isinstance(changes, int) and isinstance(rowid, (int, type(None))):
                return cls(changes, rowid, captured_rows(rows) if has_rows else None)
        return cls(-1, None)

    def batch_result(self, count: int) -> BatchResult:
        """Return a result for each of the write's `count` statements.

        The first result holds the stored values, and the others are empty.
        """
        columns: list[str] | None = None if self.rows is None else []
        first = WireResult(columns, [], self.rows or [], self.rowid, self.changes)
        rest = [WireResult(columns=None, types=[], values=[])] * (count - 1)
        return BatchResult([first, *rest])


class IdempotentWrite:
    """Retry state for a write that is safe to resend. `is_lost` is set after a lost response."""

    def __init__(self, session: Session, timeout: float | None, *, is_lost: bool = False) -> None:
        self._session = session
        self._timeout = timeout
        self.is_lost = is_lost
        # The write and the invalidation of its key share one retry period, which starts here.
        self._fault_began = time.monotonic() if is_lost else None
        self._attempts: list[Attempt] = []
        self._retries: Retries | None = None
        self.causes = ""  # why the outcome is unknown, once it is

    def send_statements(
        self,
        endpoint: Endpoint,
        wire_statements: Sequence[WireStatement],
        share: Share | None = None,
    ) -> Flow[BatchResult]:
        """Send idempotent statements, retrying until a response arrives."""
        send = partial(
            send_statements,
            self._session,
            endpoint,
            wire_statements,
            timeout=self._timeout,
            kind=RequestKind.WRITE,
            share=share,
        )
        return self.send_until_response(send)

    def send_until_response(self, send: Callable[[], Flow[BatchResult]]) -> Flow[BatchResult]:
        """Call `send` until a response arrives.

        Once a response has been lost, running out of retries raises OutcomeUnknownError.
        """
        while True:
            sent_at = time.monotonic()
            try:
                return (yield from self._in_time(send()))
            except OperationalError as error:
                failure = error
            yield from self.back_off_after(failure, sent_at)

    def back_off_after(self, error: Error, sent_at: float) -> Flow[None]:
        """Sleep before the next attempt, or raise `error` if it cannot be retried.

        An error is retried only if it is an OperationalError and the response to this attempt or an
        earlier one was lost.
        """
        is_lost = self.is_lost or isinstance(error, OutcomeUnknownError)
        if not (is_lost and isinstance(error, OperationalError)):
            raise error

        self.is_lost = True
        if self._fault_began is None:
            self._fault_began = max(sent_at, time.monotonic() - _NOTICE_SECONDS)
        self._attempts += error.attempts

        if refusal := firewall_error(error):
            raise refusal  # a resend would be blocked too; the caller looks up the key instead

        if not self._retries:
            self._retries = Retries(self._session.cluster.once, self._fault_began)
        self._retries.failed(self.unknown_outcome(error))
        yield from self._retries.next()
        record_retry()

    def _in_time(self, attempt: Flow[BatchResult]) -> Flow[BatchResult]:
        """After a lost response, limit `attempt` to the time that remains in the retry period.

        The retry policy is only consulted between attempts, but a single attempt can block on an
        election or a frozen node.
        """
        if self._fault_began is None:
            return attempt

        left = self._fault_began + self._session.options.retry_timeout - time.monotonic()
        return with_deadline(attempt, max(left, _LAST_ATTEMPT_SECONDS), time.monotonic)

    def invalidate(self, key: IdempotencyKey) -> Flow[StoredCounts | None]:
        """Invalidate `key` so that a delayed request can no longer apply the write.

        Return the stored counts if the write was already applied, otherwise None.
        """
        self._retries = None  # invalidation starts with a fresh attempt count
        try:
            batch_result = yield from self.send_statements(REQUEST, key.invalidate())
            for result in batch_result.results:
                result.check()
        except OutcomeUnknownError:
            raise
        except Error as error:
            raise self.unknown_outcome(error) from error

        if not batch_result.results[-1].values:
            self._session.database.idempotency_keys.expire()
            gone = "the write's idempotency key has expired, or the database was replaced"
            raise self.unknown_outcome(OperationalError(gone))

        text = batch_result.results[-1].values[0][0]
        return None if text is None else StoredCounts.read(text)

    def unknown_outcome(self, error: Error) -> OutcomeUnknownError:
        """Return the error for a write whose outcome `error` has left unknown."""
        # The last cause alone would mislead, because a retry gets only the time that is left.
        first = [attempt.cause for attempt in self._attempts[:1]]
        self.causes = "; then ".join(dict.fromkeys([*first, str(error.__cause__ or error)]))

        unknown = OutcomeUnknownError(
            "the outcome of a write is unknown: it may have been applied, or may still be applied. "
            "Check whether it took effect before retrying, and run `pyrqlite check` if other writes "
            f"fail too. {IF_NODE_STAYS_DOWN}. Cause: {self.causes}"
        )
        unknown.node = error.node
        unknown.attempts = tuple(self._attempts)
        return unknown
