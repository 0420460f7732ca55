"""The table of retries: classify each failure of a request, and say what the driver does after it.

A write that is resent after it was applied is applied twice. A write that is reported as failed although it was
applied misleads the program. So each `Failure` has one row in `_ACTIONS`, and `failover.py` carries that out.
The rows come from measurements: clusters of three nodes were killed, stopped, cut off and restarted, and the
failed writes that had been applied were counted.

    rule                                                    without it
    a write asks for a redirect, not for forwarding         an error would not prove that nothing was applied
    if it has to be forwarded (the leader is unreachable),  the node may have forwarded it more than once,
      of rqlite's errors in a 200 only TRANSFER is trusted    and reports only the last attempt
    a refusal is recognized only by its complete text       a similar text could pass for "not applied"
    an unknown error leaves a write's outcome unknown       a new error of rqlite could double a write

A repeatable request, such as a read, goes to another node at once. `retry_policies.py` decides how long to wait
for a leader. After `RetryAction.UNKNOWN`, `_database/delivery/exactly_once.py` resends a write that has an
idempotency key.
"""

from __future__ import annotations

import enum
import json
import re
from contextlib import suppress
from typing import NamedTuple

from pyrqlite._protocol.error_mapping import is_sqlite_error
from pyrqlite._transport.sans_io import RequestKind, Response, TransportError


class Failure(enum.Enum):
    """The ways in which a request fails. The comments count how many of the writes had been applied."""

    NOT_SENT = "no connection, or one that had ended before the first byte left"  # 0 of 3,246
    LOST = "no response, or an incomplete one"  # 39 of 60 that timed out
    REDIRECTED = "301"  # 0 of 2,632
    LEADERLESS = "503 or 500 `leader not found`"  # 0 of 12,518
    TRANSFER = "200 `leadership transfer in progress`"  # 0 of 50, even if it was forwarded
    STARTING = (
        "200 `store not open` or `store not ready`"  # 0 of 427, from the node addressed itself
    )
    STALE = "200 `stale read`: the node does not know enough just now"
    DISTURBED = (
        "200 with an error between nodes, or of a leader that fell"  # 16 of 30; 24 of 24 twice
    )
    UNSURE = "200 with another error of the complete call that is not SQLite's"
    GATEWAY = "502, 504, 520 and others, or a 503 that is not rqlite's: something between here and the node"
    BROKEN = "408, 500 with another text, or another status that neither grants nor refuses"
    REFUSED = "any other status, or 200 `timed out enqueuing operation`"


class RetryAction(enum.Enum):
    """What the driver does after a failure. Each value completes the sentence "The driver ..."."""

    FOLLOW = "asks the leader that is named"
    WAIT = "asks another node; when none is left, waits for a leader and asks again"
    ELSEWHERE = "asks another node; when none is left, raises OperationalError"
    FAIL = "raises the error: nothing was applied"
    # `IdempotentWrite` catches the error, and sends a write with an idempotency key again.
    UNKNOWN = "raises OutcomeUnknownError: it may have been applied"


# What the driver does after each failure of a read, and of a write.
_ACTIONS = {
    Failure.NOT_SENT: (RetryAction.ELSEWHERE, RetryAction.ELSEWHERE),
    Failure.LOST: (RetryAction.ELSEWHERE, RetryAction.UNKNOWN),
    Failure.REDIRECTED: (RetryAction.FOLLOW, RetryAction.FOLLOW),
    Failure.LEADERLESS: (RetryAction.WAIT, RetryAction.WAIT),
    Failure.TRANSFER: (RetryAction.WAIT, RetryAction.WAIT),
    Failure.STARTING: (RetryAction.WAIT, RetryAction.WAIT),
    Failure.STALE: (RetryAction.WAIT, RetryAction.FAIL),
    Failure.DISTURBED: (RetryAction.WAIT, RetryAction.UNKNOWN),
    Failure.UNSURE: (RetryAction.FAIL, RetryAction.UNKNOWN),
    Failure.GATEWAY: (RetryAction.ELSEWHERE, RetryAction.UNKNOWN),
    Failure.BROKEN: (RetryAction.FAIL, RetryAction.UNKNOWN),
    Failure.REFUSED: (RetryAction.FAIL, RetryAction.FAIL),
}


def action_after(failure: Failure, kind: RequestKind) -> RetryAction:
    """Return what the driver does after a request of this kind has failed."""
    read, write = _ACTIONS[failure]
    if kind.repeatable:
        # If no node is fresh enough for a read that any node answers, waiting for a leader would not change it.
        return RetryAction.ELSEWHERE if failure is Failure.STALE and not kind.needs_leader else read
    return write


class FailedAttempt(NamedTuple):
    """How a request failed, the node's or the system's words for it, and the response or error that says so."""

    failure: Failure
    cause: str
    origin: Response | TransportError


# The complete errors that a node returns with a 200 if it has applied nothing.
_FAILURES_BY_MESSAGE = {
    "leadership transfer in progress": Failure.TRANSFER,
    "store not open": Failure.STARTING,
    "store not ready": Failure.STARTING,
    "stale read": Failure.STALE,
    "timed out enqueuing operation": Failure.REFUSED,
}
_BETWEEN_NODES = re.compile(
    "^(not leader|leader not found|leadership lost|dial tcp|(read|write) |raft is already shutdown)"
)
_STATUSES = {
    301: Failure.REDIRECTED,
    408: Failure.BROKEN,
    500: Failure.BROKEN,
    503: Failure.REFUSED,
}


def classify_response(
    response: Response, kind: RequestKind, *, is_forwarded: bool
) -> FailedAttempt | None:
    """Return how the request failed; None if it succeeded.

    If the request `is_forwarded`, the node may have passed it on to another one.
    """
    if response.status == 200:
        said = request_error_text(response.body)
        failure = (
            None
            if said is None
            else _failure_from_message(said, is_forwarded and not kind.repeatable)
        )
        return None if failure is None else FailedAttempt(failure, f"200 {said}", response)
    text = response.body.decode(errors="replace").strip()
    failure = _failure_of(response.status)
    if response.status in (500, 503) and text == "leader not found":
        failure = Failure.LEADERLESS
    elif response.status == 503 and not response.headers.get("x-rqlite-version", ""):
        # Some gateways return it if they have lost a node that had the request.
        failure = Failure.GATEWAY
    return FailedAttempt(failure, f"{response.status} {text}".strip(), response)


def is_backend_down(response: Response) -> bool:
    """Return whether a proxy reports that it cannot reach a node. A 504 may only mean a slow query."""
    return (
        response.status in (502, 503)
        and not response.headers.get("x-rqlite-version", "")
        and response.body.strip() != b"leader not found"
    )


def _failure_of(status: int) -> Failure:
    if status in _STATUSES:
        return _STATUSES[status]
    if status > 500:
        return Failure.GATEWAY  # gateways have many statuses of their own
    return Failure.REFUSED if 300 <= status < 500 else Failure.BROKEN


def request_error_text(body: bytes) -> str | None:
    """Return the error that a 200 has in place of results if the complete call failed."""
    with suppress(ValueError, AttributeError):
        said = json.loads(body).get("error")
        return said if isinstance(said, str) and said else None
    return None


def _failure_from_message(said: str, forwarded: bool) -> Failure | None:
    failure = Failure.DISTURBED if _BETWEEN_NODES.search(said) else _FAILURES_BY_MESSAGE.get(said)
    if failure is None and not is_sqlite_error(said):
        return Failure.UNSURE
    if forwarded and failure not in (None, Failure.TRANSFER):
        return Failure.DISTURBED
    return failure


def classify_error(error: TransportError) -> FailedAttempt:
    """Return how the request failed if there was no response."""
    return FailedAttempt(Failure.LOST if error.sent else Failure.NOT_SENT, str(error), error)
