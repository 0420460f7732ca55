"""Requests reach the leader through a load balancer that also routes to leaderless nodes.

With round-robin balancing and a single client, every retry round can hit the same nodes.
"""

from collections.abc import Sequence
from itertools import cycle, permutations

import pytest

from pyrqlite._cluster.failover import send_request
from pyrqlite._transport.sans_io import Request, RequestKind, SendAll, SendResult
from pyrqlite.node import Node
from tests.support.canned_nodes import Nodes, Reply, attempts, failed_request, no_leader, redirect
from tests.support.fake_cluster import OK, READ, WRITE, FakeCluster, NodeState, make_cluster

pytestmark = pytest.mark.main

ROLES = {
    "leader": NodeState("x", leads=True),
    "follower": NodeState("y"),
    "alone": NodeState("z", contact="9s"),
}
ORDERS = [
    *permutations(ROLES),
    *sorted(set(permutations(["leader", "follower", "follower", "follower", "alone"]))),
    *sorted(set(permutations(["leader", "follower", "follower", "alone", "alone"]))),
]


class Balancer:
    """A round-robin load balancer."""

    def __init__(self, order: Sequence[str]) -> None:
        self._roles = cycle(order)

    def reply(self, _: Node, request: Request) -> Reply:
        role = next(self._roles)
        if role == "alone":
            return no_leader()
        return redirect("http://x:4001/") if role == "follower" and request.wants_redirect else OK

    def together(self, io_operation: SendAll) -> list[SendResult]:
        return FakeCluster({"a": ROLES[next(self._roles)]}).together(io_operation)


@pytest.mark.parametrize("discovery", [False, True])
@pytest.mark.parametrize("sent", [READ, WRITE], ids=["read", "write"])
def test_each_order_of_nodes(sent: Request, discovery: bool) -> None:
    for order in ORDERS:
        known, balancer = (
            make_cluster(host="a", discovery=discovery, retry=attempts(20)),
            Balancer(order),
        )
        for _ in range(12):
            nodes = Nodes(*[balancer.reply] * 100, together=balancer.together)
            assert nodes.run(send_request(known, sent)).status == 200, order


def test_two_balancers() -> None:
    def run(order: Sequence[str]) -> None:
        known = make_cluster(host="a,b", discovery=False, retry=attempts(20))
        balancers = {host: Balancer(order) for host in "ab"}

        def reply(node: Node, request: Request) -> Reply:
            return balancers[node.host].reply(node, request)

        def together(io_operation: SendAll) -> list[SendResult]:
            return FakeCluster(
                {host: ROLES[next(balancer._roles)] for host, balancer in balancers.items()}
            ).together(io_operation)

        for _ in range(12):
            nodes = Nodes(*[reply] * 100, together=together)
            assert nodes.run(send_request(known, WRITE)).status == 200, order

    for order in ORDERS:
        run(order)


def test_stale_read_is_sent_again_on_a_new_socket() -> None:
    nodes = Nodes(failed_request("stale read"), OK)
    nodes.play(send_request(make_cluster(host="a"), READ._replace(kind=RequestKind.ANY_NODE)))
    assert [sent.request.has_own_socket for sent in nodes.sent] == [False, True]
