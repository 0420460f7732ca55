"""Decide whether an address leads to the cluster that the process works with.

When a host name gets a new address, `dns_pinning.py` has to know whether a node was replaced or the name now
belongs to another database. Taking another cluster for ours would mix the data of two; the opposite mistake
would abort running transactions for nothing.

rqlite has no cluster id. So the driver compares the status of the node at that address with the statuses of
nodes that it knows, or with their last ones if they are gone.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from pyrqlite._cluster.leader_probe import LEADER_READ, SECONDS, STATUS, NodeStatus, Probe
from pyrqlite._transport.sans_io import Address, Flow, Request, Response, Send, SendAll, SendResult
from pyrqlite.node import Node, node_from_url


class ResolvedNode(NamedTuple):
    """A node at one address of its name. If the host is no name, `address` is None."""

    node: Node
    address: Address | None


# The status of a node; for a user without the permission `status`, the `host:port` of its leader.
Evidence = NodeStatus | str
# The node refuses our password. It counts as one of another cluster: else we would go on writing to the old one.
_REFUSED = ""


class Verdict(enum.Enum):
    """To which cluster a node belongs."""

    SAME = enum.auto()
    OTHER = enum.auto()
    # It has our members, but not our state: it is catching up, or its cluster was made from the same template.
    UNSURE = enum.auto()


class ClusterIdentity:
    """What the nodes of one cluster have said of themselves."""

    def __init__(self) -> None:
        self._statuses: dict[str, NodeStatus] = {}
        self._leaders: set[str] = set()

    @property
    def is_known(self) -> bool:
        """Whether any node has said something."""
        return bool(self._statuses or self._leaders)

    def add(self, evidence: Evidence) -> None:
        """Record what a node of this cluster has said."""
        if isinstance(evidence, str):
            self._leaders |= {evidence} - {_REFUSED}
        elif evidence.members:
            self._statuses[evidence.id] = evidence

    def judge(
        self, new: Evidence, witnesses: Collection[Evidence], known: Collection[Node]
    ) -> Verdict:
        """Decide whether a node at a new address belongs to our cluster.

        Its evidence is compared with what the `known` nodes say now (`witnesses`), or with what they said last if
        none of them reports its status.
        """
        if isinstance(new, str):  # we may not read its status, and know only its leader
            is_ours = new in self._leaders or any(new == node.netloc for node in known)
            return Verdict.SAME if is_ours else Verdict.OTHER
        if live := [each for each in witnesses if not isinstance(each, str) and each.members]:
            return _compare_with_peers(new, _sharing_a_member(new, live))
        return _compare_with_history(new, _sharing_a_member(new, self._statuses.values()))


def _compare_with_peers(new: NodeStatus, peers: list[NodeStatus]) -> Verdict:
    """Compare a new node with statuses that our nodes have reported at the same time."""
    if not peers or any(_has_duplicate_id(new, each) for each in peers):
        return Verdict.OTHER
    if any(map(new.is_same_cluster, peers)):
        return Verdict.SAME
    # Raft elects one leader in each term. A second one must be of another cluster.
    has_rival = any(each.is_leader and each.term == new.term for each in peers)
    return Verdict.OTHER if new.is_leader and has_rival else Verdict.UNSURE


def _compare_with_history(new: NodeStatus, peers: list[NodeStatus]) -> Verdict:
    """Compare a new node with statuses that our nodes have reported earlier."""
    # A node may rejoin with its old id and a new disk, unless it was the only one.
    if not peers or any(_has_duplicate_id(new, each) for each in peers if len(each.members) == 1):
        return Verdict.OTHER
    # Our own leader cannot be behind what we have already seen.
    is_behind = any((new.term, new.applied) < (each.term, each.applied) for each in peers)
    return Verdict.OTHER if new.is_leader and is_behind else Verdict.SAME


def _sharing_a_member(new: NodeStatus, others: Iterable[NodeStatus]) -> list[NodeStatus]:
    return [each for each in others if each.members.items() & new.members.items()]


def _has_duplicate_id(new: NodeStatus, other: NodeStatus) -> bool:
    """Return whether two nodes have the same id, but different data directories."""
    return other.id == new.id and other.directory != new.directory


def ask(targets: Collection[ResolvedNode]) -> Flow[dict[ResolvedNode, Evidence]]:
    """Return what these nodes say of their cluster. Those that have none yet, or do not answer, are left out."""
    found: dict[ResolvedNode, Evidence] = {}
    denied = []
    for target, result in (yield from _send_to_all(targets, STATUS)).items():
        probe = Probe()
        probe.is_complete([result])
        found.update((target, status) for status in probe.statuses.values() if status.members)
        if probe.denied:
            denied.append(target)
    if denied:
        for target, (_, outcome, _) in (yield from _send_to_all(denied, LEADER_READ)).items():
            if not isinstance(outcome, Response):
                continue
            if outcome.status == 401:
                found[target] = _REFUSED
            elif leader := _leader_in(outcome):
                found[target] = leader
    return found


def _leader_in(response: Response) -> str | None:
    """Return the `host:port` that the leader advertises, from the response to LEADER_READ."""
    header = {200: "x-rqlite-served-by", 301: "location"}.get(response.status, "")
    text = response.headers.get(header, "") or ""
    with suppress(ValueError):
        return node_from_url(text if "://" in text else f"http://{text}").netloc
    return None


def _send_to_all(
    targets: Collection[ResolvedNode], request: Request
) -> Flow[Mapping[ResolvedNode, SendResult]]:
    # Several targets have equal nodes. A copy for each tells their results apart.
    sends = [
        Send(Node(*node), request._replace(addresses=address and (address,), has_own_socket=True))
        for node, address in targets
    ]
    by_copy = {id(send.node): target for send, target in zip(sends, targets, strict=True)}
    results: list[SendResult] = yield SendAll(sends, SECONDS, lambda _: False)
    return {by_copy[id(result.node)]: result for result in results}
