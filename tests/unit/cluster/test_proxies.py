"""Each node has its own reverse proxy, which outlives it."""

import pytest

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import update_nodes
from pyrqlite._cluster.failover import send_request
from pyrqlite._protocol.spool import Spool
from pyrqlite._transport.sans_io import Request, Response, SendResult
from pyrqlite.errors import (
    DatabaseError,
    NoLeaderError,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
)
from pyrqlite.node import Node
from tests.support.canned_nodes import Nodes, Reply, failed_request, no_leader, redirect
from tests.support.fake_cluster import (
    LOCAL,
    OK,
    READ,
    WRITE,
    FakeCluster,
    NodeState,
    make_cluster,
    node_list,
    play,
)

pytestmark = pytest.mark.main

each_status = pytest.mark.parametrize("status", [404, 500, 504, 521])
NO_LEADER_ADDRESS = Reply(500, b"leader address: leader not found\n", {"x-rqlite-version": "v10"})


class Proxied(FakeCluster):
    """Three nodes led by `a`. The proxies in `errors` answer every probe with their status."""

    def __init__(self) -> None:
        listed = node_list(*"abc")
        super().__init__({host: NodeState(leads=host == "a", nodes=listed) for host in "abc"})
        self.errors: dict[str, int] = {}

    def respond(self, node: Node, target: str) -> SendResult | None:
        if node.host in self.errors:
            return SendResult(node, Response(self.errors[node.host], {}, b"", node), 0.001)
        return super().respond(node, target)

    def discovered(self) -> Cluster:
        cluster = make_cluster()
        play(self, update_nodes(cluster))
        return cluster


@each_status
def test_read_goes_to_the_new_leader(status: int) -> None:
    network = Proxied()
    cluster = network.discovered()
    network.errors["a"] = status
    network.states["c"].leads = True

    _, nodes = play(network, send_request(cluster, READ), Reply(status), OK)
    assert nodes.hosts == ["a", "c"]
    assert cluster.nodes.failing == [cluster.nodes.seeds[0]]


@each_status
def test_resent_write_goes_to_the_new_leader(status: int) -> None:
    network = Proxied()
    cluster = network.discovered()
    network.errors["a"] = status
    network.states["c"].leads = True

    with pytest.raises(OutcomeUnknownError):
        play(network, send_request(cluster, WRITE), Reply(status))
    assert play(network, send_request(cluster, WRITE), OK)[1].hosts == ["c"]


@each_status
def test_live_leader_without_a_route_is_reached_through_a_follower(status: int) -> None:
    network = Proxied()
    cluster = network.discovered()
    network.errors["a"] = status
    network.states["b"] = NodeState(contact=0, seconds=0)

    replies = (Reply(status), redirect("http://a:4001/"), OK)
    _, nodes = play(network, send_request(cluster, READ), *replies)
    assert nodes.hosts == ["a", "b", "b"]


@pytest.mark.parametrize("status", [500, 504])
def test_request_that_fails_twice_at_a_healthy_leader_is_given_up(status: int) -> None:
    network = Proxied()
    nodes = Nodes(*[Reply(status)] * 2, together=network.together)

    with pytest.raises(OperationalError, match=f"HTTP {status}") as caught:
        nodes.play(send_request(network.discovered(), READ))
    assert not isinstance(caught.value, NoLeaderError)


def test_wrong_addresses_fail_without_a_wait() -> None:
    network = Proxied()
    network.errors = dict.fromkeys("abc", 404)
    nodes = Nodes(*[Reply(404)] * 3, together=network.together)

    with pytest.raises(OperationalError, match=r"HTTP 404.*address of an rqlite node"):
        nodes.play(send_request(make_cluster(), READ))
    assert nodes.slept == []


@pytest.mark.parametrize("hosts", ["a", "a,b,c"])
def test_first_write_to_a_wrong_address_is_not_called_unknown(hosts: str) -> None:
    network = Proxied()
    network.errors = dict.fromkeys("abc", 404)

    with pytest.raises(OperationalError, match="HTTP 404") as caught:
        play(network, send_request(make_cluster(hosts), WRITE), Reply(404))
    assert type(caught.value) is OperationalError


def test_hidden_endpoint_does_not_fail_its_node() -> None:
    network = Proxied()
    cluster = network.discovered()

    with pytest.raises(OperationalError, match="HTTP 404"):
        play(network, send_request(cluster, Request("GET", "/nodes")), *[Reply(404)] * 3)
    assert cluster.nodes.is_settled


@pytest.mark.parametrize(
    ("status", "error"),
    [(403, OperationalError), (404, OperationalError), (503, OutcomeUnknownError)],
)
def test_admin_command_is_called_unknown_only_if_the_proxy_may_have_passed_it_on(
    status: int, error: type[OperationalError]
) -> None:
    remove = WRITE._replace(method="DELETE", path="/remove")
    with pytest.raises(OperationalError) as caught:
        Nodes(Reply(status)).play(send_request(Proxied().discovered(), remove))
    assert type(caught.value) is error


@pytest.mark.parametrize("request_", [READ, WRITE, LOCAL], ids=["read", "write", "level none"])
@pytest.mark.parametrize(("status", "count"), [(301, 2), (302, 1), (308, 1)])
def test_redirect_to_https_is_named(status: int, count: int, request_: Request) -> None:
    reply = Reply(status, b"", {"location": "https://www.a/db/query?level=none"})
    nodes = Nodes(*[reply] * count)

    with pytest.raises(OperationalError, match=r"redirects to 'https://www\.a/db/query'") as caught:
        nodes.play(send_request(make_cluster("a"), request_))
    assert type(caught.value) is OperationalError
    assert (nodes.slept, nodes.looks) == ([], [])


def test_leader_with_tls_behind_a_proxy_that_removes_headers() -> None:
    nodes = Nodes(Reply(301, b"", {"location": "https://b:4001/"}), OK)
    nodes.play(send_request(make_cluster("a"), WRITE))
    assert [sent.request.wants_redirect for sent in nodes.sent] == [True, False]


def test_idle_timeout_mentions_no_write() -> None:
    with pytest.raises(OperationalError, match=r"a:4001 returned HTTP 408.*proxy") as caught:
        Nodes(Reply(408)).play(send_request(make_cluster("a"), READ))
    assert "write" not in str(caught.value)


def test_readiness_check_does_not_wait_for_a_leader() -> None:
    nodes = Nodes(NO_LEADER_ADDRESS)
    with pytest.raises(OperationalError, match="HTTP 500"):
        nodes.play(send_request(make_cluster("a"), Request("GET", "/readyz")))


def test_redirect_is_followed_through_a_proxy_that_removes_headers() -> None:
    moved = Reply(301, b"", {"location": "http://a:4001/"})
    _, nodes = play(Proxied(), send_request(make_cluster("b"), WRITE), moved, OK)
    assert nodes.hosts == ["b", "a"]


@pytest.mark.parametrize(
    ("reply", "is_failing"),
    [
        (Reply(503), True),
        (Reply(503, b"", {"x-rqlite-version": "v10"}), False),
        (no_leader(), False),
    ],
)
def test_only_the_proxys_own_503_fails_its_node(reply: Reply, is_failing: bool) -> None:
    class Unavailable(Proxied):
        def respond(self, node: Node, target: str) -> SendResult | None:
            if node.host == "c":
                return SendResult(node, Response(503, reply.headers, reply.body, node), 0.001)
            return super().respond(node, target)

    assert bool(Unavailable().discovered().nodes.failing) is is_failing


def test_error_for_a_spooled_read_keeps_its_text() -> None:
    nodes = Nodes(Reply(400, b"the query is too long"))
    with pytest.raises(ProgrammingError, match="the query is too long"):
        nodes.play(send_request(make_cluster("a"), READ._replace(download=Spool())))


def test_forwarded_read_that_the_leader_refuses_is_not_taken_for_an_election() -> None:
    cluster = make_cluster("a")
    cluster.nodes.set_proxy(cluster.nodes.seeds[0], None)

    nodes = Nodes(failed_request("timed out enqueuing operation"))
    with pytest.raises(OperationalError, match="timed out enqueuing"):
        nodes.play(send_request(cluster, READ))


@pytest.mark.parametrize(("hosts", "failing"), [("a", []), ("a,b", ["a"])])
def test_proxy_error_fails_its_node_unless_there_is_no_other(
    hosts: str, failing: list[str]
) -> None:
    cluster = make_cluster(hosts)
    Nodes(Reply(502), OK).play(send_request(cluster, LOCAL._replace()))
    assert [node.host for node in cluster.nodes.failing] == failing


def test_404_leaves_a_write_unknown_once_the_address_has_worked() -> None:
    cluster = make_cluster("a")
    Nodes(OK).play(send_request(cluster, WRITE))
    with pytest.raises(OutcomeUnknownError):
        Nodes(Reply(404)).play(send_request(cluster, WRITE))


@pytest.mark.parametrize(
    ("status", "level", "has_advice"),
    [(401, "strong", True), (401, "weak", False), (400, "strong", False)],
)
def test_only_a_denied_strong_read_suggests_another_level(
    status: int, level: str, has_advice: bool
) -> None:
    read = READ._replace(parameters={"level": level})
    with pytest.raises(DatabaseError) as caught:
        Nodes(Reply(status)).play(send_request(make_cluster("a"), read))
    assert ("level linearizable does not" in str(caught.value)) is has_advice
