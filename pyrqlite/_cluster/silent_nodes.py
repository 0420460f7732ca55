"""Wait only once for a silent node, and then look for it in the background.

A *silent* node drops packets, as a dead machine does, so every probe that involves it takes its
whole time limit. A quiet process would pay that for each request, because everything that it knows
about the cluster has expired by then. A node that refuses connections costs no time.

    probe            is not awaited if                     its response
    status           the address has timed out             makes the next refresh verify the address
    version list     the last list had a silent member     replaces the known versions

Some waits remain, because each prevents a wrong result:

    wait                                               without it
    the status of the node in use, after a pause       a write can go to a leader that was wiped
    the version list, before SQL that needs a version  an older node can skip the write
    a process's first version list and refresh         a distant node is taken for a silent one
    a process's first redirect to a silent address     a write is forwarded to a leader that has died
"""

from collections.abc import Callable, Iterable

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.leader_probe import STATUS
from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._cluster.retry_decision import is_gateway_error
from pyrqlite._runtime.fork_safety import fork_barrier
from pyrqlite._transport.sans_io import Background, Request, Response, Send
from pyrqlite.node import Node


def is_awaited(nodes: NodePool, node: Node, *, contacts_members: bool = False) -> bool:
    """Return whether a caller should wait for the response to a probe of `node`.

    `contacts_members` means that the node asks all other members before it responds.
    """
    if contacts_members and nodes.has_silent_member:
        return False
    return not nodes.has_timed_out(node)


def has_silent_member(listed: Iterable[NodeInfo]) -> bool:
    """Return whether a /nodes response had to wait for a member. Only its error text shows that."""
    return any("timeout" in str(info.error) for info in listed)


def background_probe(
    cluster: Cluster, node: Node, request: Request, on_response: Callable[[Response], None]
) -> Send:
    """Return a probe that `SendAll` starts in a thread, and that reports only to `on_response`."""

    def send(node: Node, request: Request) -> Response:
        with fork_barrier():  # with asyncio, this may be the first use of the blocking transport
            transport = cluster.open_transport()
        return transport.send(node, request)

    background = Background(send, on_response)
    return Send(node, request._replace(is_shielded=True, background=background))


def return_check(cluster: Cluster, node: Node) -> Send:
    """Return a background probe for an address that has failed.

    Another server may have taken the address. The probe therefore has no credentials, and its
    response only ends the backoff.
    """
    nodes = cluster.nodes

    def record_return(response: Response) -> None:
        if not is_gateway_error(response):
            nodes.mark_alive(node)
            nodes.configuration = None

    return background_probe(cluster, node, STATUS._replace(is_anonymous=True), record_return)


def renew_backoffs(nodes: NodePool) -> None:
    """Keep avoiding the failed nodes, because no caller may wait to see their next probe fail.

    Otherwise their backoff would expire during a pause, and a read could be sent to one of them.
    """
    for node in nodes.failing:
        if node != nodes.leader:
            nodes.mark_failed(node, timed_out=nodes.has_timed_out(node))
