"""Classify request failures, and map each failure to a retry action.

Resending an applied write duplicates it, and reporting it as failed misleads the application. Each
`Failure` therefore has a row in `_ACTIONS`, which `failover.py` follows. The table is based on
measurements: three-node clusters were killed, paused, partitioned and restarted, and each failed
write was checked to see whether it had been applied.

    rule                                            without it
    ask followers to redirect writes instead of     after an error, the driver could not tell
      forwarding them                                 whether the write was applied
    if a write is forwarded, trust no rqlite        the node may have forwarded the write several
      error in a 200 response except TRANSFER         times, and reports only the last attempt
    match rejection messages exactly                a similar message could pass for "not applied"
    unrecognized errors mean an unknown outcome     a new rqlite error could duplicate a write

A repeatable request, such as a read, fails over immediately. `retry_policies.py` decides how long
to wait for a leader. After `RetryAction.UNKNOWN`, `_database/delivery/exactly_once.py` resends the
write if it has an idempotency key.
"""

import enum
import json
import re
from contextlib import suppress
from typing import NamedTuple

from pyrqlite._protocol.error_mapping import is_sqlite_error, without_html
from pyrqlite._transport.sans_io import Request, RequestKind, Response, TransportError


class Failure(enum.Enum):
    """The ways in which a request can fail.

    The comments show how many failed writes had in fact been applied during fault injection.
    """

    NOT_SENT = "the connection failed before the request was sent"  # 0 of 3,246
    LOST = "no response, or an incomplete one"  # 39 of 60 that timed out
    REDIRECTED = "301"  # 0 of 2,632
    LEADERLESS = "503 or 500 `leader not found`"  # 0 of 12,518
    TRANSFER = "200 `leadership transfer in progress`"  # 0 of 50, even if it was forwarded
    STARTING = "200 `store not open` or `store not ready`"  # 0 of 427, when not forwarded
    STALE = "200 `stale read`: the node is too far behind"
    DISTURBED = "200 with an inter-node or lost-leadership error"  # 16 of 30; 24 of 24 twice
    UNSURE = "200 with any other request-level error that is not from SQLite"
    GATEWAY = "a proxy error: 502, 504, 520 and similar, or a 404, 500 or 503 not from rqlite"
    BLOCKED = "403 and similar from a firewall, which may have replaced the response"
    BROKEN = "408, any other 500, or a status that is neither success nor rejection"
    REFUSED = "any other status, or 200 `timed out enqueuing operation`"


class RetryAction(enum.Enum):
    """The action to take after a failure. Each value completes the sentence "The driver ..."."""

    FOLLOW = "follows the redirect to the leader"
    WAIT = "tries another node; when none is left, waits for a leader and retries"
    ELSEWHERE = "tries another node; when none is left, raises OperationalError"
    FAIL = "raises the error: nothing was applied"
    # `IdempotentWrite` catches the error, and sends a write with an idempotency key again.
    UNKNOWN = "raises OutcomeUnknownError: it may have been applied"


# Maps each failure to (action for a read, action for a write).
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
    Failure.BLOCKED: (RetryAction.FAIL, RetryAction.UNKNOWN),
    Failure.BROKEN: (RetryAction.FAIL, RetryAction.UNKNOWN),
    Failure.REFUSED: (RetryAction.FAIL, RetryAction.FAIL),
}


def action_after(failure: Failure, kind: RequestKind) -> RetryAction:
    """Return the retry action for a failure and request kind."""
    read_action, write_action = _ACTIONS[failure]
    if not kind.repeatable:
        return write_action

    # Waiting for a leader does not help a follower read when no node is fresh enough.
    if failure is Failure.STALE and not kind.needs_leader:
        return RetryAction.ELSEWHERE
    return read_action


class FailedAttempt(NamedTuple):
    """A classified failure, with its message and the response or exception that caused it."""

    failure: Failure
    cause: str
    origin: Response | TransportError


# Exact error messages in a 200 response that prove that nothing was applied.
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
_NO_LEADER = "leader not found"
# rqlite 10's response to a queued write. From /readyz and /nodes, it is the requested information.
_NO_LEADER_ADDRESS = f"leader address: {_NO_LEADER}"
_STATUSES = {
    301: Failure.REDIRECTED,
    408: Failure.BROKEN,
    503: Failure.REFUSED,
}
# With these statuses, a proxy judges a request before passing it on. A firewall can put any other
# 4xx status in the place of a response.
_REJECTIONS = frozenset({400, 401, 405, 407, 411, 413, 414, 415, 429, 431})


def classify_response(
    response: Response, request: Request, *, is_forwarded: bool
) -> FailedAttempt | None:
    """Classify the failure in a response, or return None if the request succeeded.

    `is_forwarded` means that the node may have forwarded the request to the leader.
    """
    if response.status == 200:
        server_message = request_error_text(response.body)
        if server_message is None:
            return None

        is_forwarded_write = is_forwarded and not request.kind.repeatable
        failure = _failure_from_message(server_message, is_forwarded_write)
        if failure is None:
            return None
        return FailedAttempt(failure, f"200 {server_message}", response)

    text = message_of(response.body)
    failure = _failure_of(response, text, request)
    return FailedAttempt(failure, f"{response.status} {text}".strip(), response)


def message_of(body: bytes) -> str:
    """Return the message in the body of an error response, which may be text, JSON or HTML.

    >>> message_of(b'{"error":"leader not found"}')
    'leader not found'
    """
    return request_error_text(body) or without_html(body.decode(errors="replace"))


def _failure_of(response: Response, text: str, request: Request) -> Failure:
    status = response.status
    lacks_leader = text == _NO_LEADER or (text == _NO_LEADER_ADDRESS and request.method != "GET")
    if status in (500, 503) and lacks_leader:
        return Failure.LEADERLESS

    if status == 500 and (request.is_transfer() or not request.is_for_database):
        return Failure.BROKEN  # rqlite's usual way to refuse a backup, a load or an admin call

    # A command such as /remove has no idempotency key, and its endpoint may be closed on purpose.
    is_command = not (request.kind.repeatable or request.is_for_database)
    if is_gateway_error(response) and (status > 500 or not is_command):
        return Failure.GATEWAY
    if is_blocking_status(status) and not is_command:  # a firewall may keep rqlite's headers
        return Failure.BLOCKED

    if status in _STATUSES:
        return _STATUSES[status]
    return Failure.REFUSED if 300 <= status < 500 else Failure.BROKEN


def is_from_proxy(response: Response) -> bool:
    """Return whether the response may be a proxy's own. Some proxies also remove rqlite's header."""
    is_of_rqlite = message_of(response.body) == _NO_LEADER
    return not (is_of_rqlite or response.headers.get("x-rqlite-version"))


def is_gateway_error(response: Response) -> bool:
    """Return whether a proxy may have lost its node, before or after passing on the request.

    Traefik returns 404 once a node's container has stopped, and nginx if its error page is missing.
    """
    status = response.status
    if status in (404, 500, 503):
        return is_from_proxy(response)
    return status > 500  # gateways have many statuses of their own


def is_backend_down(response: Response) -> bool:
    """Return whether the response comes from a proxy that could not reach the node.

    Other gateway errors do not prove that. A slow query can cause 504, and a hidden endpoint 404.
    """
    return response.status in (502, 503) and is_from_proxy(response)


def is_blocking_status(status: int) -> bool:
    """Return whether a firewall may have blocked either the request or its response."""
    return 400 <= status < 500 and status not in _REJECTIONS and status not in (404, 408)


def request_error_text(body: bytes) -> str | None:
    """Return the top-level error message in a JSON response body, or None."""
    with suppress(ValueError, AttributeError, RecursionError):
        server_message = json.loads(body).get("error")
        if isinstance(server_message, str) and server_message:
            return server_message
    return None


def _failure_from_message(server_message: str, forwarded: bool) -> Failure | None:
    failure = _FAILURES_BY_MESSAGE.get(server_message)
    if _BETWEEN_NODES.search(server_message):
        failure = Failure.DISTURBED

    if failure is None and not is_sqlite_error(server_message):
        return Failure.UNSURE
    if forwarded and failure not in (None, Failure.TRANSFER):
        return Failure.DISTURBED
    return failure


def classify_error(error: TransportError) -> FailedAttempt:
    """Classify a request that failed without a response."""
    failure = Failure.LOST if error.sent else Failure.NOT_SENT
    return FailedAttempt(failure, str(error), error)
