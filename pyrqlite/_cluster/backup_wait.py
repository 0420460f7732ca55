"""Wait while a node refuses a backup because it is sending another backup.

rqlite locks its database file for as long as a client is downloading it, and during a Raft
snapshot. A second backup fails with HTTP 500 before any data is sent, so it is safe to retry.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable
from typing import NamedTuple

from pyrqlite._protocol.error_mapping import with_origin
from pyrqlite._transport.sans_io import Flow, Response, Sleep
from pyrqlite.errors import AccessDeniedError, OperationalError
from pyrqlite.events import record_retry
from pyrqlite.options import DEFAULT_TIMEOUT

# A locked node reports a "CAS conflict" at once. If it has no new writes, recent versions instead
# wait for the lock for _SERVER_WAIT_SECONDS, and then send the second message.
_LOCKED = re.compile("CAS conflict|failed to acquire backup CAS lock")
_SERVER_WAIT_SECONDS = 10.0
# If a follower forwards the backup, the leader closes their connection without giving a reason. The
# follower then reuses the closed connection for one more request.
_CLOSED_BY_LEADER = re.compile("EOF|(read|write) protobuf .*(EOF|broken pipe|reset by peer)")
_FIRST_BACKOFF = 0.1
_MAX_BACKOFF = 1.0


class _Refusal(NamedTuple):
    cause: str
    default_timeout: float  # seconds to keep trying if `timeout` is None


def wait_for_backup(send: Callable[[], Flow[Response]], timeout: float | None) -> Flow[Response]:
    """Run `send`, which requests a backup, until the node is not locked. Return the response.

    Raises OperationalError if the node is still locked after `timeout` seconds. None means no
    limit, unless a follower hides the cause of the failure, which may then be permanent.
    """
    began = time.monotonic()
    backoff = _FIRST_BACKOFF

    while True:
        try:
            return (yield from send())
        except OperationalError as error:
            refusal = _refusal(error)
            if refusal is None:
                _explain_short_timeout(error, timeout)
                raise

            limit = refusal.default_timeout if timeout is None else timeout
            remaining = began + limit - time.monotonic()
            if remaining <= 0:
                text = (
                    f"{refusal.cause} ({_server_message(error)}). Gave up after {limit:g} s: "
                    "try again later, or increase `timeout`"
                )
                # `error` may call the outcome unknown, but a backup changes nothing.
                raise with_origin(error, OperationalError(text)) from error

        yield Sleep(min(backoff, remaining))
        record_retry()
        backoff = min(2 * backoff, _MAX_BACKOFF)


def may_repeat_backup(error: BaseException) -> bool:
    """Return whether a failed backup is worth another attempt, because a busy node may truncate it.

    A refusal by a locked node is not: `wait_for_backup` has already retried it until the timeout.
    """
    if not isinstance(error, OperationalError) or isinstance(error, AccessDeniedError):
        return False

    return _refusal(error) is None


def _refusal(error: OperationalError) -> _Refusal | None:
    """Return why a node refused the backup, or None if `error` is another kind of failure."""
    server_message = _server_message(error)
    if _LOCKED.search(server_message):
        cause = f"another backup is running on {error.node}, or it is taking a snapshot"
        return _Refusal(cause, math.inf)

    if _CLOSED_BY_LEADER.fullmatch(server_message):
        cause = (
            "another backup is running on the leader, or the leader's log shows another "
            f"reason why it refused the backup that {error.node} forwarded"
        )
        return _Refusal(cause, DEFAULT_TIMEOUT)
    return None


def _server_message(error: OperationalError) -> str:
    """Return the body of an HTTP 500 response, or an empty string for any other failure."""
    if error.http_status != 500:
        return ""
    return (error.body or "").strip()


def _explain_short_timeout(error: OperationalError, timeout: float | None) -> None:
    """Add a hint if the request timed out while the node may have been waiting for its lock."""
    if timeout is None or timeout > _SERVER_WAIT_SECONDS:
        return
    if "no response within" in str(error):
        error.args = (f"{error}. The node also stays silent while another backup is running",)
