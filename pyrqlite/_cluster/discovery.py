"""Who leads, and which nodes there are: several nodes are asked at once, each with a short deadline.

Every node answers `/status` at once, even if the others are down. `/nodes` is asked of a leader that has just
answered. If nodes may not tell their status, for want of a permission, a read shows which of them leads.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from pyrqlite._cluster.node_info import LISTING, NodeInfo, listed_nodes
from pyrqlite._cluster.node_pool import Member
from pyrqlite._fork_safety import with_lock
from pyrqlite._transport.sans_io import (
    Flow,
    Request,
    RequestKind,
    Response,
    Send,
    SendAll,
    SendResult,
    Sleep,
)
from pyrqlite.errors import InternalError, OperationalError
from pyrqlite.node import Node

if TYPE_CHECKING:
    from pyrqlite._cluster.cluster import Cluster

T = TypeVar("T")
SECONDS = 0.9  # for all answers together
MOST_ASKED = 16
MOST_KNOWN = 64
_PAUSE = 0.01
# How far a node's last write may be behind that of another node, and how long a node gets to catch up.
_LAG_SECONDS, _CATCH_UP_SECONDS = 5.0, 0.2
STATUS = Request("GET", "/status", None, RequestKind.ADMIN, SECONDS, {"key": "store"})
NODES = Request("GET", "/nodes", None, RequestKind.ADMIN, SECONDS, {**LISTING, "timeout": "500ms"})
# Only the leader answers it. A follower redirects, after it has asked the leader for its address.
LEADER_READ = Request(
    "POST", "/db/query", b'["SELECT 1"]', RequestKind.READ, SECONDS, wants_redirect=True
)
# What reading an answer raises if it is not rqlite's.
_NOT_RQLITE = (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError)
_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"([\d.]+)(ns|us|µs|ms|h|m|s)")


class SingleFlight(Generic[T]):
    """Runs one flow at a time. Threads that ask for it meanwhile wait, and take its result."""

    _lock: Any

    def __init__(self, longest: float, kept: float = 0.0) -> None:
        self._longest = longest  # seconds after which a flow counts as abandoned
        self._kept = (
            kept  # for so many seconds after a flow began, its result serves later callers too
        )
        self._kept_until = -float("inf")
        self._began: float | None = None
        self._finished = 0
        self._result: T | None = None
        with_lock(self)

    @property
    def is_running(self) -> bool:
        began = self._began
        return began is not None and time.monotonic() - began <= self._longest

    def run(self, make: Callable[[], Flow[T]]) -> Flow[T | None]:
        """Return the result of `make()`, or of the flow that runs already; None if the call has no time to wait."""
        finished, now = self._finished, time.monotonic()
        if self._kept and now < self._kept_until:
            return self._result
        while not self._start():
            try:
                yield Sleep(_PAUSE)
            except OperationalError:  # the deadline
                return None
            if self._finished > finished:
                return self._result
        try:
            result = yield from make()
            with self._lock:
                self._result, self._finished = result, self._finished + 1
                self._kept_until = now + self._kept
            return result
        finally:
            self._began = None

    def _start(self) -> bool:
        with self._lock:
            if self.is_running:
                return False
            self._began = time.monotonic()
            return True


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

    `statuses` has those that told it, `denied` those that want a permission, `alive` all that answered; `failed`
    says why others did not.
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
        """Take the last result, and return whether all nodes that are waited for have answered."""
        self._add(results[-1])
        return not self._missing

    def has_leader(self, results: Sequence[SendResult]) -> bool:
        """Take the last result, and return whether it is known who leads, or that nobody does.

        A leader counts if a majority has answered, and none of them knows a later term or is of another cluster.
        """
        complete = self.is_complete(results)
        if self.leader is not None:
            agreed = len(self._cluster) * 2 > len(self.statuses)
            return complete or (agreed and len(results) * 2 > self._asked)
        # A leader that they have heard from is still missing.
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
        """The largest group of nodes that count each other to their cluster.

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


class _ReadProbe(Probe):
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


def find_leader(cluster: Cluster, *, has_own_sockets: bool = False) -> Flow[Probe]:
    """Search for the leader among the known nodes. Threads share one search."""
    probe = yield from cluster.search.run(
        lambda: probe_leader(
            cluster, cluster.nodes.known, complete=False, has_own_sockets=has_own_sockets
        )
    )
    if probe is None:
        return Probe()
    if probe.leader is None:
        cluster.nodes.miss_leader()
    return probe


def probe_leader(
    cluster: Cluster, asked: Sequence[Node], *, complete: bool = True, has_own_sockets: bool = False
) -> Flow[Probe]:
    """Ask these nodes who leads, and remember it."""
    nodes, asked = cluster.nodes, asked[:MOST_ASKED]  # the pool of now, even if the process moves
    probe = yield from _probe(cluster, asked, complete=complete, has_own_sockets=has_own_sockets)
    if probe.denied and not probe.statuses:
        probe = yield from _probe_by_read(cluster, asked, probe.denied)
    if probe.leader is not None:
        nodes.set_leader(probe.leader)
    return probe


def _probe_by_read(cluster: Cluster, asked: Sequence[Node], alive: set[Node]) -> Flow[Probe]:
    """Find the leader for a user without the permission `status`."""
    probe = _ReadProbe(asked, alive, cluster.nodes.lost_at or 0.0)
    yield SendAll([Send(node, LEADER_READ) for node in asked], SECONDS, probe.has_leader)
    for node in alive - probe.alive:  # it waits for a leader that does not answer
        probe.record(node, False, 0.0)
    probe.alive |= alive
    return probe


def identify(
    cluster: Cluster, witness: Node, unknown: Sequence[Node], *, may_log_in: bool
) -> Flow[Probe]:
    """Ask who is at advertised addresses. The probe keeps the statuses of those in the cluster of `witness`.

    Behind NAT or a tunnel such an address may lead to another cluster, so it is asked without credentials. If it
    does not tell its status then, and `may_log_in`, it is asked with them.
    """
    asked, anonymous = [witness, *unknown], set(unknown)
    probe = yield from _probe(cluster, asked, complete=True, anonymous=anonymous)
    if may_log_in and witness in probe.statuses and anonymous & probe.denied:
        anonymous -= probe.denied
        probe = yield from _probe(cluster, asked, complete=True, anonymous=anonymous)
    if witness in probe.statuses and probe.peers_of(witness) != probe.statuses:
        # A write or a new member may not have reached all nodes yet.
        with suppress(OperationalError):  # the deadline
            yield Sleep(_CATCH_UP_SECONDS)
            probe = yield from _probe(cluster, asked, complete=True, anonymous=anonymous)
    probe.statuses = probe.peers_of(witness)
    return probe


def _probe(
    cluster: Cluster,
    asked: Sequence[Node],
    *,
    complete: bool,
    anonymous: Collection[Node] = (),
    has_own_sockets: bool = False,
) -> Flow[Probe]:
    """Ask these nodes for their status, and note which of them answer, and how fast.

    Unless the answers have to be `complete`, those that tell who leads are enough.
    """
    nodes = cluster.nodes
    awaited = [
        node for node in asked if node in anonymous or not nodes.has_timed_out(node)
    ] or asked
    probe = Probe(asked, awaited, nodes.lost_at or 0.0)
    enough = probe.is_complete if complete else probe.has_leader
    status = STATUS._replace(has_own_socket=has_own_sockets)
    results: list[SendResult] = yield SendAll(
        [Send(node, status._replace(is_anonymous=node in anonymous)) for node in asked],
        SECONDS,
        enough,
    )
    for node, outcome, seconds in results:
        if isinstance(outcome, Response):
            nodes.mark_alive(node)
            nodes.add_latency(node, seconds)
        else:
            nodes.mark_failed(node)
    # If no node has answered, the time may have been too short for all of them.
    if results and not enough(results):
        for node in set(asked) - {result.node for result in results}:
            nodes.mark_failed(node, timed_out=True)
    return probe


def update_nodes(cluster: Cluster) -> Flow[None]:
    """Measure the known nodes, and learn from the leader which others there are, and which are gone.

    Only the thread that does it waits for this.
    """
    if not cluster.update.is_running:
        yield from cluster.update.run(lambda: _update_nodes(cluster))


def _update_nodes(cluster: Cluster) -> Flow[None]:
    nodes = cluster.nodes
    probe = yield from _probe(cluster, nodes.known[:MOST_ASKED], complete=True)
    leader = probe.leader
    if leader is None:
        return
    nodes.set_leader(leader)
    nodes.end_proxy()
    if not cluster.discovery:
        return
    listed = yield from list_nodes(leader)
    if listed is None:
        return
    # The user's address of a node is kept, even if the node advertises another one.
    seeds = {status.id: node for node, status in probe.statuses.items() if node in nodes.seeds}
    found = _addresses(cluster, [each for each in listed.values() if each.id not in seeds])
    statuses = dict(probe.statuses)
    new = [node for node in found if node not in statuses][:MOST_ASKED]
    if new:
        statuses.update((yield from identify(cluster, leader, new, may_log_in=True)).statuses)
    # Behind NAT an advertised address may be that of another machine.
    members = {
        node: member
        for node, member in found.items()
        if node in statuses and statuses[node].id == member.id
    }
    members.update(
        (node, Member(identity, listed[identity].voter))
        for identity, node in seeds.items()
        if identity in listed
    )
    counted = {*probe.statuses[leader].members, *listed}
    down = counted - {member.id for member in members.values()}
    members.update((node, member) for node, member in nodes.members.items() if member.id in down)
    nodes.set_members(
        members, [node for identity, node in seeds.items() if identity not in counted]
    )


def list_nodes(node: Node, *, has_own_socket: bool = False) -> Flow[Mapping[str, NodeInfo] | None]:
    """Return the nodes that this one lists, by their ids; None if it does not."""
    request = NODES._replace(has_own_socket=has_own_socket)
    results: list[SendResult] = yield SendAll([Send(node, request)], SECONDS, bool)
    return nodes_in(results[0].outcome) if results else None


def nodes_in(outcome: object) -> Mapping[str, NodeInfo] | None:
    """Return the nodes in the outcome of NODES, by their ids; None if it has no list."""
    if isinstance(outcome, Response) and outcome.status == 200:
        with suppress(InternalError, RecursionError):
            return {listed.id: listed for listed in listed_nodes(outcome)}
    return None


def _addresses(cluster: Cluster, listed: Sequence[NodeInfo]) -> dict[Node, Member]:
    """Return the listed nodes whose addresses can be used, at most MOST_KNOWN."""
    found: dict[Node, Member] = {}
    for each in listed:
        if len(found) < MOST_KNOWN and isinstance(each.api_address, str):
            with suppress(ValueError):
                node = cluster.node_at(each.api_address)
                if node is not None:
                    found[node] = Member(each.id, each.voter)
    return found
