"""Find the leader and the other nodes of the cluster, by asking several nodes at once with a short deadline.

Without the search, a request would try the nodes one by one, and could wait a minute at a follower whose leader
has stopped. Without the updates, the driver would know only the nodes that the user has named.

Every node answers `/status` without asking the others. `/nodes` waits for them, so it is asked of a leader that
has just answered. If the user lacks the permission `status`, a small read shows who leads. `leader_probe.py`
evaluates the answers; this module stores the results in the node pool.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.leader_probe import (
    LEADER_READ,
    MAX_PROBED_NODES,
    SECONDS,
    STATUS,
    NodeStatus,
    Probe,
    ReadProbe,
)
from pyrqlite._cluster.node_info import LISTING, NodeInfo, listed_nodes
from pyrqlite._cluster.node_pool import ClusterMember, NodePool
from pyrqlite._cluster.retry_decision import is_backend_down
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

MAX_KNOWN_NODES = 64
# How long a node gets to catch up with the others, before its status is compared again.
_CATCH_UP_SECONDS = 0.2
NODES = Request("GET", "/nodes", None, RequestKind.ADMIN, SECONDS, {**LISTING, "timeout": "500ms"})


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
    nodes, asked = (
        cluster.nodes,
        asked[:MAX_PROBED_NODES],
    )  # the pool of now, even if the process moves
    probe = yield from _probe(cluster, asked, complete=complete, has_own_sockets=has_own_sockets)
    if probe.denied and not probe.statuses:
        probe = yield from _probe_by_read(cluster, asked, probe.denied)
    if probe.leader is not None:
        nodes.set_leader(probe.leader)
    return probe


def _probe_by_read(cluster: Cluster, asked: Sequence[Node], alive: set[Node]) -> Flow[Probe]:
    """Find the leader for a user without the permission `status`."""
    probe = ReadProbe(asked, alive, cluster.nodes.lost_at or 0.0)
    yield SendAll([Send(node, LEADER_READ) for node in asked], SECONDS, probe.has_leader)
    for node in alive - probe.alive:  # it waits for a leader that does not answer
        probe.record(node, False, 0.0)
    probe.alive |= alive
    return probe


def identify(
    cluster: Cluster, witness: Node, unknown: Sequence[Node], *, may_log_in: bool
) -> Flow[Probe]:
    """Check which of the `unknown` addresses lead to the cluster of the trusted node `witness`.

    The returned probe has only the statuses of that cluster. Behind NAT or a tunnel an advertised address may
    lead to a stranger, so it is asked without credentials. If it refuses and `may_log_in`, it is asked with
    them.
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

    Unless the answers have to be `complete`, stop waiting once the leader is known.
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
        if isinstance(outcome, Response) and not is_backend_down(outcome):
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

    If another thread is already updating, return at once.
    """
    if not cluster.update.is_running:
        yield from cluster.update.run(lambda: _update_nodes(cluster))


def _update_nodes(cluster: Cluster) -> Flow[None]:
    nodes = cluster.nodes
    probe = yield from _probe(cluster, nodes.known[:MAX_PROBED_NODES], complete=True)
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
    advertised = _addresses(cluster, [each for each in listed.values() if each.id not in seeds])
    members = yield from _verified(cluster, leader, advertised, probe.statuses)
    members.update(
        (node, ClusterMember(identity, listed[identity].voter))
        for identity, node in seeds.items()
        if identity in listed
    )
    _store_members(nodes, members, seeds, {*probe.statuses[leader].members, *listed})


def _verified(
    cluster: Cluster,
    leader: Node,
    advertised: Mapping[Node, ClusterMember],
    known: Mapping[Node, NodeStatus],
) -> Flow[dict[Node, ClusterMember]]:
    """Return the advertised addresses at which the listed node answers. Ask those without a `known` status.

    Behind NAT an advertised address may be that of another machine.
    """
    statuses = dict(known)
    new = [node for node in advertised if node not in statuses][:MAX_PROBED_NODES]
    if new:
        statuses.update((yield from identify(cluster, leader, new, may_log_in=True)).statuses)
    return {
        node: member
        for node, member in advertised.items()
        if node in statuses and statuses[node].id == member.id
    }


def _store_members(
    nodes: NodePool,
    verified: Mapping[Node, ClusterMember],
    seeds: Mapping[str, Node],
    member_ids: set[str],
) -> None:
    """Replace the members of the pool. `member_ids` are all that the leader counts, `seeds` the user's by id.

    A member that is down cannot be verified, so it keeps the address that it had.
    """
    down = member_ids - {member.id for member in verified.values()}
    kept = {node: member for node, member in nodes.members.items() if member.id in down}
    removed = [node for identity, node in seeds.items() if identity not in member_ids]
    nodes.set_members({**verified, **kept}, removed)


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


def _addresses(cluster: Cluster, listed: Sequence[NodeInfo]) -> dict[Node, ClusterMember]:
    """Return the listed nodes whose addresses can be used, at most MAX_KNOWN_NODES."""
    found: dict[Node, ClusterMember] = {}
    for each in listed:
        if len(found) < MAX_KNOWN_NODES and isinstance(each.api_address, str):
            with suppress(ValueError):
                node = cluster.node_at(each.api_address)
                if node is not None:
                    found[node] = ClusterMember(each.id, each.voter)
    return found
