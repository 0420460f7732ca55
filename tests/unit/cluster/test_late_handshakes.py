"""When a late TCP handshake makes a request leave its node, and when it must not."""

import logging
import re
from typing import Any

import pytest

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import find_successor, update_nodes
from pyrqlite._cluster.failover import send_request
from pyrqlite._database.group_commit import Coalesced, GroupMember
from pyrqlite._transport.sans_io import NodeSilent, NotSent, Request, SendAll, Sleep
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.errors import UnreachableError
from tests.support.canned_nodes import CannedReply, Nodes, attempts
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
    search,
)
from tests.support.reverse_proxies import configuration

pytestmark = pytest.mark.main

LATE = NodeSilent("no connection within 1.5 s")
REFUSED = NotSent("refused")


def led_by_a(hosts: str = "abc", url: str = "", **options: Any) -> tuple[FakeCluster, Cluster]:
    """Return voters whose leader `a` has gone silent, after the driver has discovered them."""
    listed = node_list(*hosts)
    states = {host: NodeState(leads=host == "a", members=(*hosts,), nodes=listed) for host in hosts}
    network = FakeCluster(states)
    cluster = make_cluster(url or ",".join(hosts), **options)
    play(network, update_nodes(cluster))

    states["a"].silent = True
    network.received.clear()
    return network, cluster


def elect(network: FakeCluster, host: str) -> None:
    for state in network.states.values():
        state.term = 3
    network.states[host].leads = True


def wipe(network: FakeCluster, host: str) -> None:
    network.states[host] = NodeState(leads=True, term=9, members=(host,), seconds=0)


def send(network: FakeCluster, cluster: Cluster, request: Request, *replies: CannedReply) -> Nodes:
    return play(network, send_request(cluster, request._replace()), *replies)[1]


def limits(nodes: Nodes) -> list[float | None]:
    return [sent.request.tcp_limit for sent in nodes.sent]


class TestLeader:
    @pytest.mark.parametrize("hosts", ["abc", "abcde"])
    @pytest.mark.parametrize("request_", [WRITE, READ], ids=["write", "read"])
    def test_is_left_for_its_successor_without_a_retry(self, request_: Request, hosts: str) -> None:
        network, cluster = led_by_a(hosts, retry=attempts(1))
        elect(network, "c")

        nodes = send(network, cluster, request_, LATE, OK)
        assert nodes.hosts == ["a", "c"]
        assert limits(nodes) == [1.5, None]
        assert cluster.nodes.has_timed_out(cluster.nodes.seeds[0])

    def test_retired_addresses_do_not_end_the_search_early(self) -> None:
        network, cluster = led_by_a(url="a,b,c,old,older")
        elect(network, "c")
        network.states["b"].seconds = 0.5

        assert send(network, cluster, WRITE, LATE, OK).hosts == ["a", "c"]

    @pytest.mark.parametrize("request_", [WRITE, LOCAL], ids=["write", "level none"])
    @pytest.mark.parametrize("others", ["follow it", "wiped", "deny their status", "refuse"])
    def test_otherwise_keeps_the_rest_of_its_time(
        self, others: str, request_: Request, caplog: pytest.LogCaptureFixture
    ) -> None:
        network, cluster = led_by_a(read_from="leader", retry=attempts(1))
        for host in "bc":
            if others == "wiped":
                wipe(network, host)
            elif others == "deny their status":
                network.states[host].mute = True
            elif others == "refuse":
                del network.states[host]

        with caplog.at_level(logging.WARNING):
            nodes = send(network, cluster, request_, LATE, OK)
        assert nodes.hosts == ["a", "a"]
        assert limits(nodes) == [1.5, 3.5]
        assert cluster.nodes.leader == cluster.nodes.seeds[0]
        assert (cluster.nodes.failing, nodes.slept, caplog.records) == ([], [], [])

    def test_wiped_node_under_two_names_is_one_witness(self) -> None:
        network, cluster = led_by_a()
        wipe(network, "b")
        network.states["c"] = NodeState(id="b", leads=True, term=9, members=("b",))

        assert send(network, cluster, WRITE, LATE, OK).hosts == ["a", "a"]

    def test_fails_after_the_rest_of_its_time(self) -> None:
        network, cluster = led_by_a()
        network.states.clear()

        with pytest.raises(UnreachableError):
            send(network, cluster, WRITE, LATE, LATE, REFUSED, REFUSED, REFUSED)

    def test_threads_share_the_search(self) -> None:
        _, cluster = led_by_a()
        searches = [find_successor(cluster, cluster.nodes.seeds[0]) for _ in range(3)]
        assert [type(next(flow)) for flow in searches] == [SendAll, Sleep, Sleep]


class TestLevelNone:
    def test_returns_to_the_late_node_last_and_without_the_limit(self) -> None:
        cluster = make_cluster()

        def refuse_slowly(*_: object) -> Any:
            cluster.nodes.mark_alive(cluster.nodes.seeds[0])  # its backoff has expired
            return REFUSED

        nodes = send(FakeCluster(), cluster, LOCAL, LATE, refuse_slowly, REFUSED, OK)
        assert nodes.hosts == ["a", "b", "c", "a"]
        assert limits(nodes) == [1.5, None, None, None]

    def test_first_search_still_waits_for_the_late_node(self) -> None:
        network = FakeCluster({"a": NodeState(leads=True, seconds=0.5), "b": NodeState()})
        wipe(network, "c")
        cluster = make_cluster()

        assert send(network, cluster, LOCAL, LATE, OK).hosts == ["a", "b"]
        assert search(network, cluster).leader == cluster.nodes.seeds[0]


def test_haproxy_of_the_guide_outlasts_a_lost_packet_and_two_missed_checks() -> None:
    text = configuration("balancer:4001", ["a:4001", "b:4001", "c:4001"])
    [milliseconds] = re.findall(r"timeout connect (\d+)ms", text)
    [checks] = re.findall(r" fall (\d+)", text)

    assert int(milliseconds) > 1000
    assert int(checks) > 2


class TestLimit:
    @pytest.mark.parametrize(
        ("hosts", "connect_timeout", "round_trip", "limit"),
        [
            ("a,b", 5, 0.001, 1.5),
            ("a,b", None, 0.001, 1.5),
            ("a,b", 5, 0.5, 2.0),
            ("a,b", 5, 2.0, 2.5),
            ("a,b", 2.9, 0.001, None),
            ("a", 5, 0.001, None),
        ],
    )
    def test_value(
        self, hosts: str, connect_timeout: float | None, round_trip: float, limit: float | None
    ) -> None:
        cluster = make_cluster(hosts, connect_timeout=connect_timeout)
        cluster.record_round_trip(round_trip)
        assert limits(send(FakeCluster(), cluster, LOCAL, OK)) == [limit]

    def test_applies_once_other_nodes_are_discovered(self) -> None:
        network, cluster = led_by_a(url="a")
        assert limits(send(network, cluster, WRITE, OK)) == [1.5]

    def test_spares_a_name_with_several_addresses(self) -> None:
        options = TransportOptions({}, connect_timeout=5)
        request = WRITE._replace(tcp_limit=1.5)
        assert [options.tcp_seconds(request, count) for count in (1, 2)] == [1.5, None]

    def test_second_attempt_is_not_merged_with_first_attempts(self) -> None:
        node = make_cluster().nodes.seeds[0]
        first, second = (
            GroupMember(node, WRITE._replace(part=Coalesced(), tcp_limit=limit), Nodes().send)
            for limit in (1.5, 3.5)
        )
        assert first.queue_key != second.queue_key
