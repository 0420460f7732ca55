"""Tell a slow request from one that will never be answered.

While a request waits, the driver sends heartbeats to the same address, on new sockets. A node answers them at once,
whatever it is doing and whatever the user may do. `/status` would not serve: it waits for a write that runs.

    heartbeats     what that means                                   the request is given up
    none answered  the node is frozen, or cut off from here          after 4 s, or when another node leads
    some answered  a load balancer has a node that swallows requests at once; a write when it is 2 s old
    all answered   the node is well, but may wait for an old leader  if the leader that served it is gone

Without a watchdog, a request to a frozen node would wait for its whole `timeout`, or for ever. A short time-out is
no substitute: it would also end slow statements on a healthy node.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from pyrqlite._cluster.address_health import GRACE_SECONDS, Heartbeats, leader_name
from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import list_nodes, probe_leader
from pyrqlite._cluster.leader_probe import LEADER_READ, SECONDS, Probe
from pyrqlite._transport.sans_io import (
    Flow,
    Request,
    RequestKind,
    Response,
    Send,
    SendAll,
    SendResult,
)
from pyrqlite.node import Node

# A heartbeat without an answer for so long is lost. TCP repeats a lost SYN after one second.
_LOST_SECONDS = 2.5
# How long a write gets at an address that loses heartbeats.
_LOSSY_SECONDS = 2.0
# How long a load balancer may go on sending requests to a node that is gone.
_BALANCER_SECONDS = 15.0
# So many requests at once meet each node behind a load balancer, in one round or the next.
_FAN_OUT = 4
# A 401 is an answer too.
_HEARTBEAT = Request(
    "GET",
    "/readyz",
    None,
    RequestKind.ADMIN,
    GRACE_SECONDS,
    {"noleader": True},
    has_own_socket=True,
)
_REDIRECTED_READ = LEADER_READ._replace(has_own_socket=True)
_FORWARDED_READ = _REDIRECTED_READ._replace(wants_redirect=False)


class Watchdog:
    """Watches one attempt of a request. `is_retry` says that a watchdog has given up an earlier attempt."""

    # Since when the address has answered no heartbeat, and in how many rounds.
    _silent_since = 0.0
    _silent_rounds = 0
    # In how many checks in a row a leader was missing.
    _missed_leader = 0
    # The request was given up because the address itself does not answer.
    is_address_down = False

    def __init__(
        self, cluster: Cluster, node: Node, kind: RequestKind, is_forwarded: bool, is_retry: bool
    ) -> None:
        self._cluster = cluster
        self._node = node
        self._kind = kind
        self._is_forwarded = is_forwarded
        self._is_retry = is_retry
        self._was_leader = node == cluster.nodes.leader
        self.health = cluster.health[node]
        self._served_at = self.health.served_at
        self.sent_at = time.monotonic()

    def is_worth_waiting(self) -> Flow[bool]:
        """Return whether to go on waiting. Transports run this once a second while nothing arrives."""
        if self._is_lossy():
            return not self._may_give_up(_LOSSY_SECONDS)
        others = [node for node in self._cluster.nodes.known if node != self._node]
        is_direct = bool(others) and not self._is_forwarded
        # Short rounds notice an election early. The last is long enough for a slow network.
        seconds = SECONDS if is_direct and self._silent_rounds < 2 else _LOST_SECONDS
        beats = yield from self.health.heartbeats.run(lambda: self._send_heartbeats(seconds))
        if beats is None:
            return True
        if self._record_silence(beats) >= GRACE_SECONDS and self._silent_rounds > 1:
            self.is_address_down = True
            return False
        if self._is_lossy():
            return not self._may_give_up(_LOSSY_SECONDS)
        if is_direct:
            return not (yield from self._is_replaced(others, beats))
        if beats.is_alive and self._kind is not RequestKind.ANY_NODE:
            return not (yield from self._is_leader_gone())
        return True

    def _send_heartbeats(self, seconds: float) -> Flow[Heartbeats]:
        began = time.monotonic()
        results = yield from self._send_all([_HEARTBEAT] * _FAN_OUT, seconds)
        ended = time.monotonic()
        statuses = [each.outcome.status for each in results if isinstance(each.outcome, Response)]
        is_alive = any(status < 500 for status in statuses)
        # A round is no proof if a deadline has cut it short, if this process was paused, or if all is slow.
        is_proof = abs(ended - began - _LOST_SECONDS) < 0.25 and all(
            each.seconds < SECONDS for each in results
        )
        if is_alive and is_proof and len(results) < _FAN_OUT:
            self.health.lossy_at = ended
        is_refused = bool(results) and not statuses
        return Heartbeats(began, ended, is_alive, not is_alive and not is_refused)

    def _send_all(self, requests: Sequence[Request], seconds: float) -> Flow[list[SendResult]]:
        sends = [Send(self._node, request) for request in requests]
        results: list[SendResult] = yield SendAll(sends, seconds, lambda _: False)
        return results

    def _record_silence(self, beats: Heartbeats) -> float:
        """Count a round of heartbeats, and return for how many seconds the address has answered none."""
        if not beats.is_silent:
            self._silent_rounds = 0
            return 0.0
        if not self._silent_rounds:
            self._silent_since, self._silent_rounds = beats.began, 1
        elif beats.began > self._silent_since:  # else it is the same round again
            self._silent_rounds += 1
        return beats.ended - self._silent_since

    def _is_lossy(self) -> bool:
        """Return whether the address has lost heartbeats since about the time of the request."""
        return self.health.lossy_at > self.sent_at - GRACE_SECONDS

    def _may_give_up(self, grace: float = GRACE_SECONDS) -> bool:
        """Return whether a suspicion is enough to give up. A write gets `grace` seconds, as its outcome is then
        lost.
        """
        return self._kind.repeatable or time.monotonic() - self.sent_at >= grace

    def _is_replaced(self, others: Sequence[Node], beats: Heartbeats) -> Flow[bool]:
        """Return whether to give up because another node has taken over, as the leader if the request needs one."""
        cluster = self._cluster
        if beats.is_alive and (not self._kind.needs_leader or (yield from self._still_leads())):
            return False
        asked = [self._node, *others] if beats.is_alive else others
        probe = (yield from cluster.watch.run(lambda: probe_leader(cluster, asked))) or Probe()
        if beats.is_alive:
            # A follower that waits for its old leader goes on waiting, even if it is elected itself.
            if probe.leader == self._node:
                return self._kind.repeatable and not self._was_leader
            return probe.leader is not None and self._may_give_up()
        able = {probe.leader} if self._kind.needs_leader else probe.alive
        self.is_address_down = any(node in able for node in others)
        return self.is_address_down

    def _still_leads(self) -> Flow[bool]:
        """Return whether the request went to the leader, and that still serves reads."""
        if not self._was_leader:
            return False
        responses = yield from self.health.leader_check.run(lambda: self._check_leader(1, 0))
        return any(each.status == 200 for each in responses or ())

    def _is_leader_gone(self) -> Flow[bool]:
        """Return whether the request may be with a leader that is gone, behind an address that answers."""
        health, began = self.health, time.monotonic()
        # A retry counts only leaders seen since it was sent, so one lost leader restarts a slow read only once.
        since = self.sent_at if self._is_retry else self._served_at - _BALANCER_SECONDS
        if not (yield from health.leader_check.run(lambda: self._check_leader(2, _FAN_OUT))):
            return False
        is_missing = not health.leaders_since(since) <= health.leaders_since(began - SECONDS)
        # The first request of a process has no leader to compare with. Old servers name none.
        is_unknown = not (self._served_at or self._is_retry) and bool(health.names)
        is_suspect = is_missing or (is_unknown and self._kind.repeatable)
        self._missed_leader = self._missed_leader + 1 if is_suspect else 0
        if self._missed_leader < 2 or not self._may_give_up():
            return False
        # A leader that has only stepped down still answers what it has begun.
        listed = yield from list_nodes(self._node, has_own_socket=True)
        return listed is None or not all(each.reachable for each in listed.values())

    def _check_leader(self, redirected: int, forwarded: int) -> Flow[list[Response]]:
        """Send so many small reads of each sort, note the leader that they name, and return the responses."""
        reads = [_REDIRECTED_READ] * redirected + [_FORWARDED_READ] * forwarded
        outcomes = [each.outcome for each in (yield from self._send_all(reads, SECONDS))]
        responses = [
            each
            for each in outcomes
            if isinstance(each, Response) and each.status not in (401, 403)
        ]
        self.health.record_check({name for each in responses if (name := leader_name(each))})
        return responses
