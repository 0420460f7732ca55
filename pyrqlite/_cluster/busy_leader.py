"""Tell a leader that is still running a request from one that has failed.

A dry run that is sent to a busy leader again makes all writes wait for it twice. While a node
applies a slow Raft entry, it reports no status, but still serves reads.
"""

import time
from collections.abc import Sequence

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.leader_probe import LEADER_READ, STATUS
from pyrqlite._cluster.retry_decision import FailedAttempt, classify_response
from pyrqlite._cluster.watchdog import FAN_OUT, Watchdog
from pyrqlite._transport.sans_io import Flow, Response, Send, SendAll, SendResult, TransportError
from pyrqlite.node import Node

# The maximum time a watchdog needs to detect a fault. If an abandoned attempt took longer than
# this, the node is assumed to have spent the extra time executing the request.
NOTICE_SECONDS = 6.0


def is_busy(cluster: Cluster, node: Node, failed: FailedAttempt, watchdog: Watchdog) -> Flow[bool]:
    """Return whether an attempt has timed out on a leader that may still be running it."""
    is_replaced = cluster.nodes.leader not in (None, node)
    if is_replaced or watchdog.is_silent:
        return False

    origin = failed.origin
    if isinstance(origin, TransportError):
        has_timed_out = origin.sent and origin.timed_out
    elif origin.status != 504:
        has_timed_out = False
    elif time.monotonic() - watchdog.sent_at > NOTICE_SECONDS:
        has_timed_out = True
    else:  # the gateway may have given up on a frozen node before the watchdog could
        has_timed_out = yield from _withholds_status(cluster, node)

    return has_timed_out and (yield from reaches_leader(cluster, node))


def reaches_leader(cluster: Cluster, node: Node) -> Flow[bool]:
    """Return whether the leader answers a trivial read that `node` forwards."""
    read = LEADER_READ._replace(wants_redirect=False, timeout=cluster.probe_seconds)
    try:
        response = yield Send(node, read)
    except TransportError:
        return False
    return classify_response(response, read, is_forwarded=True) is None


def _withholds_status(cluster: Cluster, node: Node) -> Flow[bool]:
    """Return whether all nodes behind a gateway are blocked, unlike one frozen node."""
    seconds = cluster.probe_seconds
    probe = Send(node, STATUS._replace(timeout=seconds, has_own_socket=True))
    results = yield SendAll([probe] * FAN_OUT, seconds, _has_node_response)
    return not _has_node_response(results)


def _has_node_response(results: Sequence[SendResult]) -> bool:
    """Return whether any request got a response other than a gateway's error."""
    outcomes = [result.outcome for result in results]
    return any(isinstance(outcome, Response) and outcome.status < 500 for outcome in outcomes)
