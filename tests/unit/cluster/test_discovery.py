"""Leader and node discovery, including stale and invalid status responses."""

import pytest

from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import MAX_KNOWN_NODES, find_leader, update_nodes
from pyrqlite._cluster.failover import send_request
from pyrqlite._cluster.leader_probe import MAX_PROBED_NODES, NodeStatus, Probe
from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._cluster.single_flight import SingleFlight
from pyrqlite._transport.sans_io import (
    Flow,
    RequestKind,
    Response,
    ResponseLost,
    SendAll,
    SendResult,
    Sleep,
)
from tests.support.canned_nodes import Nodes, redirect
from tests.support.fake_clock import installed_clock
from tests.support.fake_cluster import (
    OK,
    WRITE,
    FakeCluster,
    NodeState,
    make_cluster,
    node_list,
    play,
    search,
)

pytestmark = pytest.mark.main


class TestLeader:
    def test_leader_is_found(self) -> None:
        known = make_cluster()
        probe = search(
            FakeCluster({"a": NodeState(), "b": NodeState(leads=True), "c": NodeState()}), known
        )
        assert probe.leader is not None
        assert probe.leader.host == "b"
        assert known.nodes.leader == probe.leader

    def test_leader_from_an_earlier_term_is_ignored(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(term=3), "b": NodeState(leads=True, term=2), "c": NodeState(term=3)}
        )
        assert search(fake_cluster, make_cluster()).leader is None

    @pytest.mark.parametrize("busy", ["b", "abc"])
    def test_leader_whose_status_waits_for_a_write_is_kept(self, busy: str) -> None:
        known = make_cluster()
        states = {"a": NodeState(), "b": NodeState(leads=True), "c": NodeState()}
        leader = search(FakeCluster(states), known).leader
        timeout = ResponseLost("timed out", timed_out=True)
        results = [
            SendResult(node, timeout if node.host in busy else Response(200, {}, b"{}", node), 0.9)
            for node in known.nodes.known
        ]
        flow = update_nodes(known)
        next(flow)
        with pytest.raises(StopIteration):
            flow.send(results)
        assert known.nodes.leader == leader
        assert not any(map(known.nodes.is_in_backoff, known.nodes.known))

    def test_latest_term_wins(self) -> None:
        old, new = NodeState(leads=True, term=2), NodeState(leads=True, term=3, seconds=0.1)
        probe = search(FakeCluster({"a": old, "b": NodeState(term=2), "c": new}), make_cluster())
        # The first two nodes form a majority, and neither has seen the new term.
        assert probe.leader is not None
        fake_cluster = FakeCluster({"a": old, "b": NodeState(term=3), "c": new})
        probe = search(fake_cluster, make_cluster())
        assert probe.leader is not None
        assert probe.leader.host == "c"

    @pytest.mark.parametrize("seconds", [0.0, 0.1, 1.0])
    def test_leader_of_another_cluster_is_ignored(self, seconds: float) -> None:
        """The node has lost its data and elected itself, or its address belongs to another cluster."""
        for foreign_node in (
            NodeState(leads=True, term=9, members=("a",), seconds=seconds),
            NodeState(leads=True, term=9, members=("x", "y"), seconds=seconds),
            NodeState(term=9, members=("x", "y"), seconds=seconds),
        ):
            fake_cluster = FakeCluster(
                {
                    "a": foreign_node,
                    "b": NodeState(leads=True, term=3),
                    "c": NodeState(term=3, seconds=0.5),
                }
            )
            probe = search(fake_cluster, make_cluster())
            assert probe.leader is not None
            assert probe.leader.host == "b"
            fake_cluster.states["b"].leads = False
            probe = search(fake_cluster, make_cluster())
            assert probe.leader is None
            assert "a" not in {node.host for node in probe.followers}

    def test_latest_term_decides_between_two_nodes(self) -> None:
        """One of two nodes has lost its data, and there is no third node to break the tie."""
        fake_cluster = FakeCluster(
            {"a": NodeState(leads=True, term=2, members=("a",)), "b": NodeState(term=5)}
        )
        assert search(fake_cluster, make_cluster()).leader is None
        fake_cluster = FakeCluster(
            {"a": NodeState(term=5, members=("a", "b", "x")), "b": NodeState(leads=True, term=5)}
        )
        assert search(fake_cluster, make_cluster()).leader is not None

    def test_does_not_wait_for_a_silent_node(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(silent=True), "b": NodeState(leads=True), "c": NodeState()}
        )
        known = make_cluster()
        assert search(fake_cluster, known).leader is not None
        assert not known.nodes.is_in_backoff(known.nodes.seeds[0])

    def test_followers_need_recent_leader_contact(self) -> None:
        known = make_cluster()
        known.nodes.set_leader(known.nodes.seeds[0])
        known.nodes.mark_failed(known.nodes.seeds[0])
        fake_cluster = FakeCluster(
            {"b": NodeState(contact="0.1ns", seconds=0), "c": NodeState(contact="1m2.5s")}
        )
        probe = search(fake_cluster, known)
        assert probe.leader is None
        assert [node.host for node in probe.followers] == ["b"]
        assert {node.host for node in probe.statuses} == {"b", "c"}

    @pytest.mark.parametrize(
        "body",
        [
            b"",
            b"{}",
            b"[]",
            b"null",
            b'"store"',
            b"\xff",
            b"[" * 5000,
            b'{"node_id": "b", "raft": {"state": "Leader"}, "nodes": []}',
            b'{"node_id": "b", "raft": {"state": "Leader", "term": "x", "last_contact": 0}, "nodes": []}',
            b'{"node_id": "b", "raft": {"state": "Leader", "term": 1e999, "last_contact": 0}, "nodes": []}',
            b'{"node_id": "b", "raft": {"state": "Leader", "term": 2, "last_contact": 0}, "nodes": 5}',
        ],
    )
    def test_invalid_status_is_ignored(self, body: bytes) -> None:
        def together(io_operation: SendAll) -> list[SendResult]:
            found = []
            for send in io_operation.sends:
                found.append(SendResult(send.node, Response(200, {}, body, send.node), 0.1))
                if io_operation.enough(found):
                    break
            return found

        probe = Nodes(together=together).play(find_leader(make_cluster()))
        assert probe.leader is None
        assert (probe.followers, probe.statuses, probe.failed) == ([], {}, {})


class TestRedirectWithPassword:
    def follow(self, follower: NodeState) -> tuple[list[str], list[bool]]:
        """Return the hosts that get a write, and whether each probe of the leader is anonymous."""
        leader = NodeState(leads=True)
        fake_cluster = FakeCluster({"a": follower, "b": leader})
        probes = []

        def require_password(io_operation: SendAll) -> list[SendResult]:
            for send in io_operation.sends:
                if send.node.host == "b":
                    leader.mute = send.request.is_anonymous
                    probes.append(send.request.is_anonymous)
            return fake_cluster.together(io_operation)

        nodes = Nodes(redirect("http://b:4001/"), OK, together=require_password)
        nodes.play(send_request(make_cluster("a", user="app", password="secret"), WRITE))
        return nodes.hosts, probes

    def test_leader_gets_the_password_after_an_anonymous_probe(self) -> None:
        assert self.follow(NodeState()) == (["a", "b"], [True, False])

    def test_redirect_from_an_address_without_a_status_is_not_followed(self) -> None:
        assert self.follow(NodeState(mute=True)) == (["a", "a"], [True])


class TestNodeDiscovery:
    def look(self, fake_cluster: FakeCluster, known: Cluster) -> list[str]:
        play(fake_cluster, update_nodes(known))
        return [node.host for node in known.nodes.known]

    def test_nodes_are_found(self) -> None:
        nodes = {
            "a": NodeState(leads=True, nodes=node_list("a", "b", "c")),
            "b": NodeState(),
            "c": NodeState(),
        }
        known = make_cluster("a")
        assert self.look(FakeCluster(nodes), known) == ["a", "b", "c"]
        assert known.nodes.leader == known.nodes.seeds[0]

    def test_discovery_can_be_disabled(self) -> None:
        nodes = {
            "a": NodeState(leads=True, nodes=node_list("a", "b", "c")),
            "b": NodeState(),
            "c": NodeState(),
        }
        assert self.look(FakeCluster(nodes), make_cluster("a", discovery=False)) == ["a"]

    def test_unreachable_nodes_are_omitted(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(leads=True, nodes=node_list("a", "b", "c")), "c": NodeState()}
        )
        assert self.look(fake_cluster, make_cluster("a")) == ["a", "c"]

    def test_address_with_the_wrong_node_id_is_ignored(self) -> None:
        """Behind NAT, an advertised address may belong to an unrelated machine."""
        nodes = {
            "a": NodeState(leads=True, nodes=node_list("a", "b")),
            "b": NodeState(id="someone else"),
        }
        assert self.look(FakeCluster(nodes), make_cluster("a")) == ["a"]

    def test_users_address_of_a_node_is_kept(self) -> None:
        nodes = {
            "nat": NodeState(id="a", leads=True, nodes=node_list("a", "b")),
            "b": NodeState(),
            "a": NodeState(),
        }
        known = make_cluster("nat")
        assert self.look(FakeCluster(nodes), known) == ["nat", "b"]

    def test_a_node_that_is_down_is_kept_while_it_is_listed(self) -> None:
        leader = NodeState(leads=True, nodes=node_list("a", "b", "c"))
        fake_cluster = FakeCluster({"a": leader, "b": NodeState(), "c": NodeState()})
        known = make_cluster("a")
        self.look(fake_cluster, known)
        del fake_cluster.states["c"]
        leader.nodes = {"nodes": [*node_list("a", "b")["nodes"], {"id": "c", "reachable": False}]}
        assert sorted(self.look(fake_cluster, known)) == ["a", "b", "c"]

    def test_cluster_that_changes(self) -> None:
        leader = NodeState(leads=True, nodes=node_list("a", "b", "c"))
        fake_cluster = FakeCluster({"a": leader, "b": NodeState(), "c": NodeState()})
        known = make_cluster("a,b")
        assert self.look(fake_cluster, known) == ["a", "b", "c"]
        leader.nodes, leader.members = node_list("a", "b", "d"), ("a", "b", "d")
        fake_cluster.states["d"] = NodeState(members=leader.members)
        assert self.look(fake_cluster, known) == ["a", "b", "d"]
        leader.nodes, leader.members = node_list("a", "d"), ("a", "d")
        assert self.look(fake_cluster, known) == ["a", "d", "b"]  # b is probed but gets no requests
        assert [node.host for node in known.nodes.others(())] == ["a", "d"]
        leader.nodes, leader.members = node_list("a", "b"), ("a", "b")
        assert self.look(fake_cluster, known) == ["a", "b"]

    @pytest.mark.parametrize("is_down", [False, True])
    def test_roles_change_without_an_election(self, is_down: bool) -> None:
        leader = NodeState(leads=True, nodes=node_list("a", "b", "c"))
        fake_cluster = FakeCluster({"a": leader, "b": NodeState(), "c": NodeState()})
        known = make_cluster("a")
        self.look(fake_cluster, known)
        if is_down:
            del fake_cluster.states["c"]

        for is_voter in (False, True):
            listed = node_list("a", "b")["nodes"] + node_list("c", voter=is_voter)["nodes"]
            leader.nodes = {"nodes": listed}
            leader.non_voters = () if is_voter else ("c",)
            play(fake_cluster, update_nodes(known, RequestKind.WRITE))

            assert dict(known.nodes.members.values()) == {"a": True, "b": True, "c": is_voter}

    def test_node_list_is_not_taken_from_a_follower(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(nodes=node_list("a", "evil")), "evil": NodeState()}
        )
        assert self.look(fake_cluster, make_cluster("a")) == ["a"]
        assert fake_cluster.received == ["a /status"]

    def test_translator(self) -> None:
        nodes = {
            "a": NodeState(leads=True, nodes=node_list("a", "b", "c")),
            "outside": NodeState(id="c"),
        }
        addresses = {"http://c:4001": "http://outside:1"}
        known = make_cluster("a", translate_address=addresses.get)
        assert self.look(FakeCluster(nodes), known) == ["a", "outside"]

    def test_huge_node_list_is_capped(self) -> None:
        hosts = [f"n{number}" for number in range(5000)]
        fake_cluster = FakeCluster({host: NodeState() for host in hosts})
        fake_cluster.states["a"] = NodeState(leads=True, nodes=node_list("a", *hosts))
        known = make_cluster("a")
        assert len(self.look(fake_cluster, known)) <= MAX_KNOWN_NODES + 1
        assert len(fake_cluster.received) <= 2 * MAX_PROBED_NODES + 2

    @pytest.mark.parametrize(
        "nodes",
        [
            None,
            b"",
            [],
            {"nodes": None},
            {"nodes": {}},
            {"nodes": 5},
            {"nodes": [5]},
            {"nodes": [{}]},
            {"a": {"api_addr": "http://evil:1"}},
            {
                "nodes": [
                    {"id": "x", "api_addr": address}
                    for address in ("", 5, None, "evil:1", "ftp://evil:1")
                ]
            },
            {"nodes": [{"id": ["evil"], "api_addr": "http://evil:0"}]},
            {"nodes": [{"id": "x", "api_addr": "file:///etc/passwd"}]},
            {"nodes": [{"id": "x", "api_addr": "http://evil\r\nHost: x:1"}]},
        ],
    )
    def test_invalid_node_list_is_ignored(self, nodes: object) -> None:
        fake_cluster = FakeCluster({"a": NodeState(leads=True, nodes=nodes), "evil": NodeState()})
        assert self.look(fake_cluster, make_cluster("a")) == ["a"]
        assert not [received for received in fake_cluster.received if "evil" in received]

    def test_no_credentials_without_tls(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(leads=True, nodes=node_list("a", "b")), "b": NodeState()}
        )
        known = make_cluster("a", scheme="https", user="me", password="secret")
        assert self.look(fake_cluster, known) == ["a"]

    def test_latencies_are_measured(self) -> None:
        nodes = {
            "a": NodeState(leads=True, seconds=0.05),
            "b": NodeState(seconds=0.002),
            "c": NodeState(silent=True),
        }
        known = make_cluster(discovery=False)
        self.look(FakeCluster(nodes), known)
        assert known.nodes.choose(RequestKind.ANY_NODE).host == "b"
        assert known.nodes.is_in_backoff(known.nodes.seeds[2])


class TestUpdateSchedule:
    """Short-lived connections do not pay for node discovery."""

    def test_update_is_not_due_initially(self) -> None:
        assert not make_cluster().is_update_due(RequestKind.WRITE)

    def test_only_one_caller_updates(self) -> None:
        known = make_cluster()
        known.next_update = 0.0
        assert [known.is_update_due(RequestKind.WRITE) for _ in range(3)] == [True, False, False]

    def test_update_is_not_postponed_once_the_spare_seed_has_failed(self) -> None:
        """Only the member list can then lead the driver to the next leader."""
        known = make_cluster("a,b")
        leader, spare = known.nodes.seeds
        probe = Probe()
        members = dict.fromkeys("abc")
        for node in (leader, spare):
            probe.statuses[node] = NodeStatus(node, node.host, node == leader, 1, 0, members, 0, 0)
        known.nodes.record_search(probe)

        with installed_clock() as clock:
            known.next_update = clock.now()
            assert not known.is_update_due(RequestKind.REPEATABLE_WRITE)

            known.nodes.mark_failed(spare)
            assert known.is_update_due(RequestKind.REPEATABLE_WRITE)

    def test_no_update_for_one_node_without_discovery(self) -> None:
        known = make_cluster("a", discovery=False)
        known.update_soon()
        assert known.next_update == float("inf")

    def test_without_discovery_only_reads_trigger_updates(self) -> None:
        known = make_cluster(discovery=False)
        known.next_update = 0.0
        assert not known.is_update_due(RequestKind.WRITE)
        assert known.is_update_due(RequestKind.ANY_NODE)


class TestSingleFlight:
    def flight(self) -> Flow[str]:
        yield Sleep(7.0)
        return "found"

    def test_others_wait_and_take_the_result(self) -> None:
        flights: SingleFlight[str] = SingleFlight(60.0)
        first, second = flights.run(self.flight), flights.run(self.flight)
        assert next(first) == Sleep(7.0)
        waiting = next(second)
        assert isinstance(waiting, Sleep)
        assert waiting.seconds < 0.1
        assert next(second) == waiting
        with pytest.raises(StopIteration, match="found"):
            first.send(None)
        with pytest.raises(StopIteration, match="found"):
            second.send(None)

    def test_later_call_runs_again(self) -> None:
        flights: SingleFlight[str] = SingleFlight(60.0)
        for _ in range(2):
            flow = flights.run(self.flight)
            assert next(flow) == Sleep(7.0)
            with pytest.raises(StopIteration, match="found"):
                flow.send(None)

    @pytest.mark.parametrize("end", ["close", "throw"])
    def test_abandoned_call_is_replaced(self, end: str) -> None:
        flights: SingleFlight[str] = SingleFlight(60.0)
        first, second = flights.run(self.flight), flights.run(self.flight)
        next(first)
        next(second)
        if end == "close":
            first.close()
        else:
            with pytest.raises(KeyboardInterrupt):
                first.throw(KeyboardInterrupt())
        assert second.send(None) == Sleep(7.0)
        with pytest.raises(StopIteration, match="found"):
            second.send(None)

    def test_overdue_call_is_replaced(self) -> None:
        flights: SingleFlight[str] = SingleFlight(-1.0)
        first = flights.run(self.flight)
        next(first)
        assert next(flights.run(self.flight)) == Sleep(7.0)

    def test_waiting_stops_at_the_deadline(self) -> None:
        flights: SingleFlight[str] = SingleFlight(60.0)
        first, second = flights.run(self.flight), flights.run(self.flight)
        next(first)
        with pytest.raises(StopIteration) as stopped:
            next(with_deadline(second, 0))
        assert stopped.value.value is None
