"""Find out which versions of rqlite the nodes of a cluster run.

Every node applies each write, so its SQL must suit the oldest node. But a response has only the version of the
node that sent it. So a process lists all nodes before its first write, and then from time to time.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite import _monotonic
from pyrqlite._cluster.discovery import NODES, nodes_in
from pyrqlite._cluster.leader_probe import MAX_PROBED_NODES, SECONDS
from pyrqlite._database.state.database import Database, ReplicaT
from pyrqlite._transport.sans_io import Flow, Response, Send, SendAll, SendResult
from pyrqlite.node import Node


def list_versions(database: Database[ReplicaT]) -> Flow[None]:
    """Ask for the versions of all nodes. If none answers, the known ones stay.

    The first time, other threads wait for the result. Later they go on with the known versions.
    """
    capabilities = database.capabilities
    if capabilities.listed_at is not None:
        capabilities.postpone_listing()
    yield from database.listing.run(lambda: _list_versions(database))


def _list_versions(database: Database[ReplicaT]) -> Flow[None]:
    pool, capabilities = database.cluster.nodes, database.capabilities
    known = [node for node in pool.known[:MAX_PROBED_NODES] if not pool.has_timed_out(node)]
    first = pool.proxy.node if pool.proxy else pool.leader
    results = yield from _ask([first] if first in known else [])
    if _listed(results) is None:
        results += yield from _ask([node for node in known if node != first])
    versions = _listed(results)
    if versions is None:
        # Without the permission `status`, the refusal of each node still has its version.
        headers = {
            str(node): outcome.headers.get("x-rqlite-version", "") or ""
            for node, outcome, _ in results
            if isinstance(outcome, Response)
        }
        is_denied = all(getattr(each.outcome, "status", None) == 401 for each in results)
        # A single address may be that of several nodes.
        if is_denied and len(headers) == len(pool.known) > 1:
            capabilities.record_nodes(headers)
        else:
            for header in headers.values():
                capabilities.read_header(header)
    else:
        capabilities.record_nodes(versions)
    capabilities.listed_at = _monotonic.now()
    capabilities.postpone_listing()


def _ask(nodes: Sequence[Node]) -> Flow[list[SendResult]]:
    if not nodes:
        return []
    sends = [Send(node, NODES) for node in nodes]
    results: list[SendResult] = yield SendAll(sends, SECONDS, lambda found: bool(_listed(found)))
    return results


def _listed(results: Sequence[SendResult]) -> dict[str, str | None] | None:
    """Return the versions by the ids of nodes, None for those that are down; or None if no answer has them."""
    for result in results:
        nodes = (nodes_in(result.outcome) or {}).values()
        if any(node.leader for node in nodes):  # a node that was removed has an old list
            # Before 8.36.3 the list has no versions. Then the node that has made it is old itself.
            assert isinstance(result.outcome, Response)
            own = result.outcome.headers.get("x-rqlite-version", "") or ""
            return {node.id: str(node.version or own) if node.reachable else None for node in nodes}
    return None
