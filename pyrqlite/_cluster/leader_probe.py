"""Work out who leads from the answers of several nodes. `discovery.py` sends the requests.

One node's claim is not enough: a leader that is cut off believes for a while that it still leads, a node that has
lost its data leads a cluster of its own, and an address may belong to another cluster by now. So a leader counts
only within the largest set of nodes that list each other as members, and only in their latest Raft term. Without
that, the driver could send writes to the wrong database.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from pyrqlite._transport.sans_io import (
    Request,
    RequestKind,
    Response,
    SendResult,
)
from pyrqlite.node import Node

SECONDS = 0.9  # for all answers together
MAX_PROBED_NODES = 16  # nodes at once
# How far the last writes of two nodes of one cluster may be apart.
_LAG_SECONDS = 5.0
STATUS = Request("GET", "/status", None, RequestKind.ADMIN, SECONDS, {"key": "store"})
# Only the leader answers it. A follower redirects, after it has asked the leader for its address.
LEADER_READ = Request(
    "POST", "/db/query", b'["SELECT 1"]', RequestKind.READ, SECONDS, wants_redirect=True
)
# What reading an answer raises if it is not rqlite's.
_NOT_RQLITE = (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError)
_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"([\d.]+)(ns|us|µs|ms|h|m|s)")


class NodeStatus(NamedTuple):
    """What a node says of itself.

    `contact_at` is when it last heard from a leader, by this machine's clock. `members` are the Raft addresses
    of the nodes that it counts to its cluster, by their ids. `applied` is the index of its last write, `written_at`
    the leader's time of that write: 0 if there was none, None if the node has forgotten it in a restart.
    """

    node: Node
    id: str
    is_leader: bool
    term: int
    contact_at: float
    members: Mapping[str, str | None]
    applied: int
    written_at: float | None
    directory: str | None = None

    def is_same_cluster(self, other: NodeStatus) -> bool:
        """Return whether both nodes have the same members, term and last write.

        rqlite has no id of a cluster, and two clusters from one template have the same members.
        """
        if (self.members, self.term) != (other.members, other.term):
            return False
        if self.written_at is None or other.written_at is None:
            return bool(self.applied and other.applied)
        lag = 0 if self.applied == other.applied else _LAG_SECONDS
        return abs(self.written_at - other.written_at) <= lag


class Probe:
    """The answers of several nodes that were asked for their status.

    `alive` has all nodes that answered, `statuses` those that reported a status, and `denied` those that
    answered 401 or 403. `failed` has the error of each request that failed.
    """

    def __init__(
        self, asked: Sequence[Node] = (), awaited: Collection[Node] = (), lost_at: float = 0.0
    ) -> None:
        self._asked = len(asked)
        self._missing = set(awaited)
        self._lost_at = lost_at
        self.statuses: dict[Node, NodeStatus] = {}
        self.denied: set[Node] = set()
        self.alive: set[Node] = set()
        self.failed: dict[Node, str] = {}

    def is_complete(self, results: Sequence[SendResult]) -> bool:
        """Record the newest result, and return whether all awaited nodes have answered. For `SendAll.enough`."""
        self._add(results[-1])
        return not self._missing

    def has_leader(self, results: Sequence[SendResult]) -> bool:
        """Record the newest result, and return whether it is known who leads, or that nobody does.

        A leader counts if a majority has answered, and none of them knows a later term or is of another cluster.
        """
        complete = self.is_complete(results)
        if self.leader is not None:
            agreed = len(self._cluster) * 2 > len(self.statuses)
            return complete or (agreed and len(results) * 2 > self._asked)
        # If followers have heard from a leader, its answer may still come.
        return complete and not self.followers

    def peers_of(self, node: Node) -> dict[Node, NodeStatus]:
        """Return the statuses of the nodes that are in one cluster with this one."""
        own = self.statuses.get(node)
        return {
            each.node: each for each in self.statuses.values() if own and own.is_same_cluster(each)
        }

    @property
    def followers(self) -> list[Node]:
        """The nodes that have heard from a leader since this driver lost it."""
        return [status.node for status in self._cluster if status.contact_at > self._lost_at]

    @property
    def leader(self) -> Node | None:
        """The node that leads in the latest term that anyone knows of."""
        cluster = self._cluster
        leaders = (each.node for each in cluster if each.is_leader and each.term == _term(cluster))
        return next(leaders, None)

    @property
    def _cluster(self) -> list[NodeStatus]:
        """The largest set of nodes that list each other as members.

        A node that has lost its data leads itself, and an address may lead to another cluster by now.
        """
        statuses = self.statuses.values()
        groups = [
            [
                other
                for other in statuses
                if other is one or (one.id in other.members and other.id in one.members)
            ]
            for one in statuses
        ]
        return max(
            groups,
            key=lambda group: (len(group), _term(group), any(each.is_leader for each in group)),
            default=[],
        )

    def _add(self, result: SendResult) -> None:
        node, outcome, seconds = result
        self._missing.discard(node)
        if not isinstance(outcome, Response):
            self.failed[node] = str(outcome)
            return
        self.alive.add(node)
        if outcome.status in (401, 403):
            self.denied.add(node)
        elif outcome.status == 200:
            with suppress(*_NOT_RQLITE):
                # The node may have read its clock as early as the question was sent.
                self.statuses[node] = _status(node, outcome.body, time.monotonic() - seconds)


class ReadProbe(Probe):
    """The answers to LEADER_READ, as statuses without ids and terms."""

    def _add(self, result: SendResult) -> None:
        super()._add(result)
        node, outcome, seconds = result
        if isinstance(outcome, Response) and node not in self.denied:
            is_leader = outcome.status == 200 and b'"values"' in outcome.body
            has_contact = is_leader or outcome.status == 301
            self.record(node, is_leader, time.monotonic() - seconds if has_contact else 0.0)

    def record(self, node: Node, is_leader: bool, contact_at: float) -> None:
        """Record the role of a node, and when it has heard from a leader."""
        self.statuses[node] = NodeStatus(node, "", is_leader, 0, contact_at, {"": None}, 0, None)


def _term(cluster: Sequence[NodeStatus]) -> int:
    return max((status.term for status in cluster), default=0)


def _status(node: Node, body: bytes, asked_at: float) -> NodeStatus:
    store = json.loads(body)
    raft = store["raft"]
    is_leader = raft["state"] == "Leader"
    applied = int(store.get("fsm_index", 0))
    return NodeStatus(
        node,
        str(store["node_id"]),
        is_leader,
        int(raft["term"]),
        asked_at - _seconds(raft.get("last_contact", "0" if is_leader else "never")),
        {str(each["id"]): each.get("addr") for each in store["nodes"]},
        applied,
        _timestamp(store.get("leader_appended_at_time")) if applied else 0.0,
        store.get("dir"),
    )


def _timestamp(text: str | None) -> float | None:
    """Return the Unix time of a time as Go writes it; None for its zero time."""
    return None if not text or text.startswith("0001") else datetime.fromisoformat(text).timestamp()


def _seconds(duration: object) -> float:
    """Return the seconds of a duration as Go writes it, such as `1m2.5s`; infinite for `never`."""
    parts = _PART.findall(str(duration))
    if not parts:
        return 0.0 if str(duration) == "0" else float("inf")
    return sum(float(number) * _UNITS[unit] for number, unit in parts)
