"""What the driver does, for logs, traces and metrics.

Add a function to `listeners`. It is called at the end of each call that this process makes on a connection, with a
`Call`. It runs in the thread or task of the call, so it should be fast, and must not use the connection.
It may use another one: calls that a listener or a log handler makes are not reported.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field

from pyrqlite._logging import logger

__all__ = ["Call", "SentRequest", "listeners", "log_slow_calls"]


@dataclass
class SentRequest:
    """One HTTP request of a call.

    `node` is the address, `target` the path and the query. `status` is that of HTTP, or None if no response came;
    `error` then says why. `began` is a Unix time.
    """

    node: str
    target: str
    began: float
    seconds: float
    sent_bytes: int
    received_bytes: int = 0
    status: int | None = None
    error: str | None = None


@dataclass
class Call:
    """One call of a method that may send something: `execute`, `commit`, and those of `admin`.

    `statement` is the SQL as the program has given it, without its parameters; None if there is none.
    `operation` is its verb, such as SELECT, or COMMIT; empty if it is not known. `began` is a Unix time.
    `requests` are all that were sent, those that failed too. `commits` counts the transactions that the call has
    tried to commit, and `conflicts` how often another client had changed something that they use: the driver has
    then validated them again, or `error` is a SerializationError.

    `retries` counts requests resent after a failure, and each backoff while waiting for a leader or a restart.
    Following a redirect is not a retry.
    `leader_changes` is how often the driver has found the leader at a new address since the last call to this
    cluster ended. `lock_seconds` is the time that it took to get locks, or to give up; None if none was needed.
    """

    began: float
    seconds: float = 0.0
    statement: str | None = None
    operation: str = ""
    requests: list[SentRequest] = field(default_factory=list)
    commits: int = 0
    conflicts: int = 0
    error: BaseException | None = None
    retries: int = 0
    leader_changes: int = 0
    lock_seconds: float | None = None

    @property
    def node(self) -> str | None:
        """The address of the node that was asked last."""
        return self.requests[-1].node if self.requests else None


listeners: list[Callable[[Call], object]] = []
# The call that runs in this thread or task, if somebody listens.
running_call: ContextVar[Call | None] = ContextVar("running_call", default=None)


def record_statement(statement: str) -> None:
    """Tell the running call its statement."""
    call = running_call.get()
    if call is not None:
        call.statement = statement


def record_commit(conflicts: int) -> None:
    """Tell the running call that it has committed a transaction, or tried to."""
    call = running_call.get()
    if call is not None:
        call.commits += 1
        call.conflicts += conflicts


def record_retry() -> None:
    """Tell the running call that it tries a request again."""
    call = running_call.get()
    if call is not None:
        call.retries += 1


def record_lock_wait(seconds: float) -> None:
    """Tell the running call how long it has waited for a lock."""
    call = running_call.get()
    if call is not None:
        call.lock_seconds = (call.lock_seconds or 0.0) + seconds


def log_slow_calls(seconds: float, *, sql: bool = False) -> Callable[[Call], None]:
    """Log each call that takes at least `seconds` as a warning of the logger `pyrqlite`.

    With `sql` the statement is logged too; it may hold private data. Returns the listener, so that
    `listeners.remove` ends it.
    """

    def log(call: Call) -> None:
        if call.seconds >= seconds:
            logger.warning(
                "%s took %.3f s on %s: %d requests, %d conflicts%s",
                call.operation or "a call",
                call.seconds,
                call.node or "this machine",
                len(call.requests),
                call.conflicts,
                f": {call.statement}" if sql and call.statement else "",
            )

    listeners.append(log)
    return log
