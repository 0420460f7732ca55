"""A heartbeat goes to the other nodes only if the leader may be lost: each copy is a Raft entry."""

from types import SimpleNamespace
from unittest import mock

import pytest

from pyrqlite import Connection
from pyrqlite._base import lease_renewal
from pyrqlite._cluster.node_pool import ClusterMember, NodePool
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import Response, SendAll, SendResult
from pyrqlite.node import Node, node_from_url
from tests.support.io_modes import sync_only

io_mode = sync_only
LEADER, *FOLLOWERS = NODES = [node_from_url(f"http://node:{port}") for port in (1, 2, 3)]
WRITE, READ = "/db/execute", "/db/query"


@pytest.mark.every_case
@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(
    ("statuses", "is_proxy", "receivers", "seconds"),
    [
        pytest.param({WRITE: 200}, False, [LEADER], 0, id="healthy"),
        pytest.param({READ: 200}, False, [LEADER], 1, id="slow"),
        pytest.param({}, False, NODES, 0.75, id="frozen"),
        pytest.param({READ: 301}, False, NODES, 0.5, id="deposed"),
        pytest.param({WRITE: 503, READ: 200}, False, NODES, 0, id="refusing"),
        pytest.param({READ: 200}, True, NODES, 0.5, id="load balancer"),
    ],
)
def test_heartbeat_targets_depend_on_leader_responses(
    statuses: dict[str, int],
    is_proxy: bool,
    receivers: list[Node],
    seconds: float,
    client: Connection,
) -> None:
    """The leader responds only to the paths in `statuses`."""
    written: list[Node] = []
    waits: list[float] = []

    def send_all(io_operation: SendAll, _: object) -> list[SendResult]:
        results = []
        for outgoing in io_operation.sends:
            node, path = outgoing.node, outgoing.request.path
            assert outgoing.request.wants_redirect == (path == READ)
            assert outgoing.request.has_own_socket == (is_proxy and node == LEADER)
            if path == WRITE:
                written.append(node)
            if status := 200 if node in FOLLOWERS else statuses.get(path):
                results.append(SendResult(node, Response(status, {}, b'{"results": []}', node), 0))
        waits.append(0 if results else io_operation.seconds)
        return results

    client.lock("report")
    session = client._session
    nodes = NodePool([LEADER] if is_proxy else NODES)
    nodes.set_members({node: ClusterMember(node.host, voter=True) for node in NODES}, [])
    nodes.set_leader(LEADER)
    if is_proxy:
        nodes.set_proxy(LEADER, None)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session.cluster, "nodes", nodes)
        flow = lease_renewal.send_heartbeat(session, set(session.database.locks.tickets()))
        run(flow, session.cluster.transport.send, waits.append, send_all)
    assert (written, sum(waits)) == (receivers, seconds)


def test_time_in_the_queue_does_not_count_as_holding(client: Connection) -> None:
    client.lock("report")
    session = client._session
    [ticket] = session.database.locks.tickets()
    # The ticket waits during the first round, and is granted before the second.
    rounds = [None, ticket.first_since, ticket.first_since]
    send = mock.Mock(wraps=lease_renewal.send_heartbeat)
    heartbeats = []

    def next_round(closed: object, seconds: float) -> bool:
        heartbeats.append(send.call_count)
        if not rounds:
            return True
        ticket.first_since = rounds.pop(0)
        return False

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lease_renewal, "cache_clock", SimpleNamespace(wait=next_round))
        patch.setattr(lease_renewal, "send_heartbeat", send)
        lease_renewal._renew_leases(session.database, session.options)

    assert heartbeats == [0, 0, 0, 1]
