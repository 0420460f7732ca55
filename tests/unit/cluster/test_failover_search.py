"""Requests that search for the leader or another node before retrying."""

import itertools
import time
from collections.abc import Callable

import pytest

from pyrqlite import OutcomeUnknownError
from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.discovery import update_nodes
from pyrqlite._cluster.failover import _Failover, send_request
from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import (
    DeadlineExceeded,
    NodeSkipped,
    NodeUnresponsive,
    NotSent,
    Request,
    RequestKind,
    Response,
    ResponseLost,
    SendAll,
    SendResult,
)
from pyrqlite.errors import NoLeaderError, OperationalError, UnreachableError
from pyrqlite.node import Node
from tests.support.canned_nodes import CannedReply, Nodes, Reply, no_leader, redirect
from tests.support.fake_cluster import (
    LOCAL,
    OK,
    READ,
    WRITE,
    FakeCluster,
    NodeState,
    make_cluster,
    play,
)

pytestmark = pytest.mark.main


class TestWrites:
    """Writes during and after a leader failure."""

    def lost(self, known: Cluster, fake_cluster: FakeCluster) -> None:
        """Give the driver a known leader, then time out a write to it."""
        known.nodes.set_leader(known.nodes.seeds[0])
        nodes = Nodes(ResponseLost("silence", timed_out=True), together=fake_cluster.together)
        with pytest.raises(OutcomeUnknownError):
            nodes.play(send_request(known, WRITE))

    def test_write_is_not_sent_until_a_leader_is_found(self) -> None:
        """A follower of a frozen leader would hold the write for a minute."""
        known = make_cluster()
        fake_cluster = FakeCluster(
            {
                "a": NodeState(silent=True),
                "b": NodeState(contact="5s"),
                "c": NodeState(contact="5s"),
            }
        )
        self.lost(known, fake_cluster)
        nodes = Nodes(together=fake_cluster.together)
        with pytest.raises(NoLeaderError) as caught:
            nodes.play(send_request(known, WRITE))
        assert nodes.sent == []
        assert len(nodes.looks) == 4
        assert sorted(attempt[:2] for attempt in caught.value.attempts) == [
            ("http://a:4001", "no response"),
            ("http://b:4001", "not the leader"),
            ("http://c:4001", "not the leader"),
        ]
        assert "http://b:4001: not the leader" in str(caught.value)
        assert "A leader needs a quorum" in str(caught.value)

    def test_dead_nodes_are_reported_with_the_reason(self) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster({"b": NodeState(contact="5s")})
        self.lost(known, fake_cluster)
        with pytest.raises(NoLeaderError, match="http://a:4001: refused"):
            Nodes(together=fake_cluster.together).play(send_request(known, WRITE))

    def test_another_thread_has_found_the_leader_just_now(self) -> None:
        known = make_cluster()
        known.nodes.set_leader(known.nodes.seeds[1])
        node, nodes = play(FakeCluster(), _Failover(known, WRITE).first_node())
        assert node.host == "b"
        assert nodes.looks == []

    def test_request_goes_to_the_new_leader(self) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster(
            {
                "a": NodeState(silent=True),
                "b": NodeState(contact="5s"),
                "c": NodeState(contact="5s"),
            }
        )
        self.lost(known, fake_cluster)

        def elect(io_operation: SendAll) -> list[SendResult]:
            if len(nodes.looks) == 3:
                fake_cluster.states["c"] = NodeState(leads=True, term=3)
                fake_cluster.states["b"] = NodeState(term=3)
            return fake_cluster.together(io_operation)

        nodes = Nodes(OK, together=elect)
        assert nodes.play(send_request(known, WRITE)).node.host == "c"
        assert len(nodes.slept) == 2

    def test_write_follows_redirects_without_status_permission(self) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster({"b": NodeState(mute=True), "c": NodeState(mute=True)})
        self.lost(known, fake_cluster)
        responses = [redirect("http://c:4001/"), OK]
        _, nodes = play(fake_cluster, send_request(known, WRITE), *responses)
        assert nodes.hosts == ["b", "c"]

    def test_follower_forwards_to_an_unreachable_leader(self) -> None:
        known = make_cluster(host="b")
        fake_cluster = FakeCluster({"b": NodeState(contact="-")})
        b = known.nodes.seeds[0]

        def in_contact(io_operation: SendAll) -> list[SendResult]:
            # The follower has heard from the leader since the driver lost contact.
            fake_cluster.states["b"] = NodeState(contact=0, seconds=0)
            return fake_cluster.together(io_operation)

        nodes = Nodes(
            redirect("http://x:4001/"), redirect("http://x:4001/"), OK, OK, together=in_contact
        )
        assert nodes.run(send_request(known, WRITE)).node == b
        assert nodes.hosts == ["b", "b", "b"]
        assert not nodes.sent[-1].request.wants_redirect
        # Later writes are forwarded immediately, without a redirect.
        nodes.play(send_request(known, WRITE))
        assert nodes.hosts[3:] == ["b"]

    def test_nodes_that_share_an_address(self) -> None:
        """All nodes advertise the load balancer's address, so a redirect leads back to it."""
        known = make_cluster(host="a")
        here = redirect("http://a:4001/")
        _, nodes = play(FakeCluster(), send_request(known, WRITE), here, here, OK)
        assert nodes.hosts == ["a", "a", "a"]
        assert [sent.request.wants_redirect for sent in nodes.sent] == [True, True, False]
        _, nodes = play(FakeCluster(), send_request(known, WRITE), OK)
        assert not nodes.sent[0].request.wants_redirect

    def test_proxy_ends_when_discovery_finds_the_leader(self) -> None:
        known = make_cluster(host="b")
        known.nodes.set_proxy(known.nodes.seeds[0], Node("http", "x", 4001))
        play(FakeCluster({"b": NodeState(), "x": NodeState(leads=True)}), update_nodes(known))
        assert known.nodes.proxy is None
        assert known.nodes.leader == Node("http", "x", 4001)

    def test_proxy_ends_when_the_leader_can_be_reached(self) -> None:
        known = make_cluster(host="b")
        [b] = known.nodes.seeds
        x = Node("http", "x", 4001)
        known.nodes.set_proxy(b, x)
        fake_cluster = FakeCluster({"b": NodeState(), "x": NodeState(leads=True)})
        _, nodes = play(fake_cluster, send_request(known, WRITE), OK)
        assert nodes.hosts == ["b"]
        assert known.nodes.proxy is not None
        known.nodes.proxy = known.nodes.proxy._replace(until=0.0)
        _, nodes = play(fake_cluster, send_request(known, WRITE), OK)
        assert nodes.hosts == ["x"]
        assert known.nodes.proxy is None

    def test_proxy_ends_when_its_node_fails(self) -> None:
        known = make_cluster(host="b,c")
        b, _ = known.nodes.seeds
        known.nodes.set_proxy(b, Node("http", "x", 4001))
        fake_cluster = FakeCluster({"c": NodeState(leads=True)})
        _, nodes = play(fake_cluster, send_request(known, WRITE), NotSent("refused"), OK)
        assert nodes.hosts == ["b", "c"]
        assert nodes.sent[-1].request.wants_redirect
        assert known.nodes.proxy is None

    def test_request_leaves_an_isolated_leader_that_another_thread_has_replaced(self) -> None:
        """The search finds `a` just before it loses its quorum. Another thread then finds `b`."""
        known = make_cluster()
        fake_cluster = FakeCluster({"a": NodeState(leads=True)})

        def respond(node: Node, _: Request) -> Reply:
            return OK if node.host == "b" else no_leader()

        def find_new_leader(_: float) -> None:
            known.nodes.set_leader(known.nodes.seeds[1])

        nodes = Nodes(*[respond] * 50, together=fake_cluster.together)
        response = run(send_request(known, WRITE), nodes.send, find_new_leader, nodes.look)
        assert response.node.host == "b"
        assert known.nodes.leader == response.node

    def test_proxy_period_doubles(self) -> None:
        known = make_cluster(host="b")
        [b] = known.nodes.seeds
        known.nodes.set_proxy(b, Node("http", "x", 4001))
        assert known.nodes.proxy is not None
        first = known.nodes.proxy.seconds
        known.nodes.proxy = known.nodes.proxy._replace(until=0.0)
        fake_cluster = FakeCluster({"b": NodeState()})
        play(fake_cluster, send_request(known, WRITE), OK)
        assert known.nodes.proxy.seconds == first * 2


class TestRedirectToNewAddress:
    @pytest.mark.parametrize(
        ("state", "host"),
        [
            (NodeState(applied=9, written="2026-01-01T10:00:01.123456789Z"), "b"),
            (NodeState(written="0001-01-01T00:00:00Z"), "b"),
            (NodeState(members=("b",)), "a"),
            (NodeState(term=3), "a"),
            (NodeState(applied=0), "a"),
            (NodeState(written="2026-01-01T10:00:01Z"), "a"),
            (NodeState(applied=9, written="2026-01-01T11:00:00Z"), "a"),
            (NodeState(mute=True), "a"),
        ],
    )
    def test_redirect_is_followed_only_within_the_cluster(
        self, state: NodeState, host: str
    ) -> None:
        known, fake_cluster = make_cluster("a"), FakeCluster({"a": NodeState(), "b": state})
        _, nodes = play(fake_cluster, send_request(known, WRITE), redirect("http://b:4001/"), OK)
        assert nodes.hosts == ["a", host]
        assert {node.host for node in known.nodes.known} == {"a", host}

    def test_rejected_redirect_is_retried_later(self) -> None:
        known, fake_cluster = (
            make_cluster("a"),
            FakeCluster({"a": NodeState(), "b": NodeState(term=3)}),
        )
        play(fake_cluster, send_request(known, WRITE), redirect("http://b:4001/"), OK)
        assert known.nodes.proxy is not None
        known.nodes.proxy = known.nodes.proxy._replace(until=0)
        fake_cluster.states["b"] = NodeState(leads=True)
        play(fake_cluster, send_request(known, WRITE), redirect("http://b:4001/"), OK)
        assert play(fake_cluster, send_request(known, WRITE), OK)[1].hosts == ["b"]

    def test_finds_a_leader_that_was_named_by_another_address(self) -> None:
        known, fake_cluster = (
            make_cluster("a,b", discovery=False),
            FakeCluster({"a": NodeState(), "b": NodeState(leads=True)}),
        )
        known.nodes.set_leader(known.nodes.seeds[0])
        _, nodes = play(
            fake_cluster, send_request(known, WRITE), redirect("http://inside:4001/"), OK
        )
        assert nodes.hosts == ["a", "b"]


class TestFirstRequest:
    """The leader is not known yet."""

    def test_goes_to_the_leader(self) -> None:
        fake_cluster = FakeCluster({"a": NodeState(), "b": NodeState(leads=True), "c": NodeState()})
        _, nodes = play(fake_cluster, send_request(make_cluster(), WRITE), OK)
        assert nodes.hosts == ["b"]

    def test_write_avoids_followers_of_a_frozen_leader(self) -> None:
        old = NodeState(contact="5s")
        fake_cluster = FakeCluster({"a": old, "b": NodeState(silent=True), "c": old})

        def elect(io_operation: SendAll) -> list[SendResult]:
            if len(nodes.looks) == 3:
                fake_cluster.states.update(a=NodeState(term=3), c=NodeState(leads=True, term=3))
            return fake_cluster.together(io_operation)

        nodes = Nodes(OK, together=elect)
        nodes.play(send_request(make_cluster(), WRITE))
        assert nodes.hosts == ["c"]

    def test_waits_for_election_despite_recent_leader_contact(self) -> None:
        """The followers have not yet noticed that the leader is frozen."""
        in_contact = NodeState(contact=0, seconds=0)
        fake_cluster = FakeCluster({"a": in_contact, "b": NodeState(silent=True), "c": in_contact})

        def elect(io_operation: SendAll) -> list[SendResult]:
            if len(nodes.looks) == 2:
                fake_cluster.states.update(a=NodeState(term=3), c=NodeState(leads=True, term=3))
            return fake_cluster.together(io_operation)

        nodes = Nodes(OK, together=elect)
        nodes.play(send_request(make_cluster(), READ))
        assert nodes.hosts == ["c"]

    def test_goes_to_a_follower_of_a_leader_that_cannot_be_reached(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(contact=0, seconds=0), "b": NodeState(contact=0, seconds=0)}
        )
        here = redirect("http://x:4001/")
        _, nodes = play(fake_cluster, send_request(make_cluster("a,b"), READ), here, here, OK)
        assert nodes.hosts == ["a", "a", "a"]
        assert not nodes.sent[-1].request.wants_redirect
        assert (
            len(nodes.looks) > 1
        )  # only contact after the first probe proves that the leader is alive

    def test_single_seed_finds_the_leader_by_redirect(self) -> None:
        fake_cluster = FakeCluster({"a": NodeState(), "b": NodeState(leads=True)})
        _, nodes = play(
            fake_cluster, send_request(make_cluster("a"), WRITE), redirect("http://b:4001/"), OK
        )
        assert nodes.hosts == ["a", "b"]
        assert fake_cluster.received == ["a /status", "b /status"]

    def test_level_none_needs_no_search(self) -> None:
        _, nodes = play(FakeCluster(), send_request(make_cluster(), LOCAL), OK)
        assert nodes.looks == []


def slow_responder(times: int = 3) -> Callable[[Node, Request], Reply]:
    """Return a responder that replies after `times` watch calls, unless it is abandoned."""

    def reply(node: Node, request: Request) -> Reply:
        assert request.watch is not None
        for _ in range(times):
            if not request.watch():
                raise NodeUnresponsive
        return OK

    return reply


class TestNoResponse:
    """The known leader does not respond to a request."""

    def hosts_tried(
        self, fake_cluster: FakeCluster, request: Request, *replies: CannedReply
    ) -> list[str]:
        known = make_cluster()
        known.nodes.set_leader(known.nodes.seeds[0])
        return play(fake_cluster, send_request(known, request), *replies)[1].hosts

    def test_read_goes_to_the_new_leader(self) -> None:
        fake_cluster = FakeCluster(
            {
                "a": NodeState(silent=True),
                "b": NodeState(term=3),
                "c": NodeState(leads=True, term=3),
            }
        )
        assert self.hosts_tried(fake_cluster, READ, slow_responder(), OK) == ["a", "c"]

    def test_write_is_abandoned_after_an_election(self) -> None:
        fake_cluster = FakeCluster(
            {
                "a": NodeState(silent=True),
                "b": NodeState(term=3),
                "c": NodeState(leads=True, term=3),
            }
        )
        with pytest.raises(OutcomeUnknownError, match="frozen or unreachable"):
            self.hosts_tried(fake_cluster, WRITE, slow_responder())

    def test_keeps_waiting_until_there_is_a_new_leader(self) -> None:
        fake_cluster = FakeCluster(
            {"a": NodeState(silent=True), "b": NodeState(), "c": NodeState()}
        )
        for request in (READ, WRITE):
            assert self.hosts_tried(fake_cluster, request, slow_responder()) == ["a"]

    def test_keeps_waiting_for_a_healthy_leader(self) -> None:
        fake_cluster = FakeCluster({"a": NodeState(leads=True), "b": NodeState(), "c": NodeState()})
        for request in (READ, WRITE):
            assert self.hosts_tried(fake_cluster, request, slow_responder()) == ["a"]

    def test_only_reads_leave_a_healthy_former_leader(self) -> None:
        """The former leader may still finish the write, but a read is faster on the new leader."""
        fake_cluster = FakeCluster(
            {"a": NodeState(term=3), "b": NodeState(term=3), "c": NodeState(leads=True, term=3)}
        )
        assert self.hosts_tried(fake_cluster, WRITE, slow_responder()) == ["a"]
        assert self.hosts_tried(fake_cluster, READ, slow_responder(), OK) == ["a", "c"]

    def test_write_to_a_partitioned_former_leader_is_abandoned(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        clock = itertools.count(100.0, 0.1)
        monkeypatch.setattr("time.monotonic", lambda: next(clock))
        fake_cluster = FakeCluster(
            {"a": NodeState(term=3), "b": NodeState(term=3), "c": NodeState(leads=True, term=3)}
        )
        with pytest.raises(OutcomeUnknownError, match="frozen or unreachable"):
            self.hosts_tried(fake_cluster, WRITE, slow_responder(60))

    def test_read_is_resent_to_a_newly_elected_node(self) -> None:
        """The read went to a follower, which was elected leader while the read was waiting."""
        fake_cluster = FakeCluster(
            {
                "a": NodeState(silent=True),
                "b": NodeState(leads=True, term=3),
                "c": NodeState(term=3),
            }
        )
        known = make_cluster()
        known.nodes.lost_at = None
        known.nodes.mark_failed(known.nodes.seeds[0])
        _, nodes = play(fake_cluster, send_request(known, READ), slow_responder(), OK)
        assert nodes.hosts == ["b", "b"]

    def test_unsent_write_moves_to_the_new_leader(self) -> None:
        """The write was never sent, so the skipped node is not marked as failed."""
        known = make_cluster()
        first, *_, last = known.nodes.seeds
        known.nodes.set_leader(first)

        def skipped(node: Node, request: Request) -> Reply:
            known.nodes.set_leader(last)
            raise NodeSkipped("others go on")

        _, nodes = play(FakeCluster(), send_request(known, WRITE), skipped, OK)
        assert nodes.hosts == ["a", "c"]
        assert not known.nodes.is_in_backoff(first)

    def test_keeps_waiting_if_no_other_node_is_reachable(self) -> None:
        for request in (READ, WRITE):
            assert self.hosts_tried(FakeCluster(), request, slow_responder()) == ["a"]

    def test_keeps_waiting_without_status_permission(self) -> None:
        fake_cluster = FakeCluster({host: NodeState(mute=True) for host in "abc"})
        for request in (READ, WRITE):
            assert self.hosts_tried(fake_cluster, request, slow_responder()) == ["a"]

    def test_read_at_the_level_none_goes_to_another_node(self) -> None:
        assert self.hosts_tried(FakeCluster({"b": NodeState()}), LOCAL, slow_responder(), OK)[
            1:
        ] == ["b"]
        assert (
            len(
                self.hosts_tried(
                    FakeCluster({host: NodeState() for host in "abc"}), LOCAL, slow_responder()
                )
            )
            == 1
        )


class TestTimedOutDryRuns:
    SILENCE = ResponseLost("silence", timed_out=True)

    def send(self, nodes: Nodes) -> None:
        known = make_cluster()
        known.nodes.set_leader(known.nodes.seeds[0])
        request = WRITE._replace(kind=RequestKind.REPEATABLE_WRITE, may_delay_writes=True)
        nodes.play(send_request(known, request))

    @pytest.mark.parametrize("follower", [NodeState(silent=True), NodeState(contact=0, seconds=0)])
    def test_busy_leader_does_not_get_it_again(self, follower: NodeState) -> None:
        fake_cluster = FakeCluster({"a": NodeState(silent=True), "b": follower, "c": follower})
        nodes = Nodes(self.SILENCE, OK, together=fake_cluster.together)

        with pytest.raises(OperationalError, match=r"may still be running.*Recover") as raised:
            self.send(nodes)
        assert "`timeout`" not in str(raised.value)
        assert [sent.request.path for sent in nodes.sent] == ["/db/execute", "/db/query"]

    def test_gateway_timeout_counts_if_the_status_is_blocked(self) -> None:
        with pytest.raises(OperationalError, match=r"504.*may still be running"):
            self.send(Nodes(Reply(504), OK, together=lambda _: []))

    def test_gateway_timeout_on_one_frozen_node_is_resent(self) -> None:
        def round_robin(probes: SendAll) -> list[SendResult]:
            frozen, *others = [send.node for send in probes.sends]
            healthy = [SendResult(node, Response(200, {}, b"{}", node), 0) for node in others]
            return [SendResult(frozen, self.SILENCE, 0), *healthy]

        nodes = Nodes(Reply(504), OK, together=round_robin)
        self.send(nodes)
        assert [sent.request.path for sent in nodes.sent] == ["/db/execute", "/db/execute"]

    def test_gateway_timeout_counts_if_the_status_gets_one_too(self) -> None:
        def time_out(probes: SendAll) -> list[SendResult]:
            nodes = [send.node for send in probes.sends]
            return [SendResult(node, Response(504, {}, b"", node), 0) for node in nodes]

        with pytest.raises(OperationalError, match="may still be running"):
            self.send(Nodes(Reply(504), OK, together=time_out))

    def test_gateway_timeout_counts_if_the_watchdog_had_time_to_notice_a_frozen_node(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def time_out_late(node: Node, request: Request) -> Reply:
            later = time.monotonic() + 60
            monkeypatch.setattr(time, "monotonic", lambda: later)
            return Reply(504)

        fake_cluster = FakeCluster({"a": NodeState(leads=True)})
        with pytest.raises(OperationalError, match="may still be running"):
            self.send(Nodes(time_out_late, OK, together=fake_cluster.together))

    @pytest.mark.parametrize("failure", [NotSent("refused"), ResponseLost("reset"), Reply(502)])
    def test_it_is_resent_at_once_after_any_other_failure(self, failure: CannedReply) -> None:
        nodes = Nodes(failure, OK, together=lambda _: [])
        self.send(nodes)
        assert [sent.request.path for sent in nodes.sent] == ["/db/execute", "/db/execute"]

    def test_it_is_resent_if_the_node_has_missed_a_heartbeat(self) -> None:
        def freeze(node: Node, request: Request) -> Reply:
            assert request.watch()
            raise self.SILENCE

        nodes = Nodes(freeze, OK, together=lambda _: [])
        self.send(nodes)
        assert nodes.hosts == ["a", "b"]

    def test_deadline_after_a_redirect_does_not_blame_the_quorum(self) -> None:
        late = DeadlineExceeded("late")
        nodes = Nodes(redirect("http://b:4001"), self.SILENCE, late, late, together=lambda _: [])
        with pytest.raises(OperationalError, match="may still be running"):
            self.send(nodes)

    def test_failover_does_not_wait_for_the_old_leader(self) -> None:
        fake_cluster = FakeCluster({"b": NodeState(leads=True, term=3), "c": NodeState(term=3)})
        nodes = Nodes(self.SILENCE, OK, together=fake_cluster.together)
        self.send(nodes)
        assert nodes.hosts == ["a", "b"]

    def test_it_is_resent_if_the_node_serves_no_read(self) -> None:
        fake_cluster = FakeCluster({"b": NodeState(contact=0, seconds=0)})
        nodes = Nodes(self.SILENCE, self.SILENCE, OK, together=fake_cluster.together)
        self.send(nodes)
        assert nodes.hosts == ["a", "a", "b"]


class TestReads:
    SILENCE = ResponseLost("silence", timed_out=True)

    def test_request_goes_to_the_new_leader(self) -> None:
        known = make_cluster()
        known.nodes.set_leader(known.nodes.seeds[0])
        fake_cluster = FakeCluster({"b": NodeState(leads=True, term=3), "c": NodeState(term=3)})
        nodes = Nodes(self.SILENCE, OK, together=fake_cluster.together)
        nodes.play(send_request(known, READ))
        assert nodes.hosts == ["a", "b"]

    def test_timed_out_read_is_not_retried(self) -> None:
        """The leader is healthy, and the query simply exceeds its timeout."""
        known = make_cluster()
        fake_cluster = FakeCluster(
            {
                "a": NodeState(leads=True, seconds=0.5),
                "b": NodeState(contact=0, seconds=0),
                "c": NodeState(contact=0, seconds=0),
            }
        )
        nodes = Nodes(OK, self.SILENCE, OK, together=fake_cluster.together)
        nodes.run(send_request(known, READ))
        with pytest.raises(OperationalError, match=r"silence.*increase `timeout`"):
            nodes.run(send_request(known, READ))
        assert nodes.hosts == ["a", "a"]
        nodes.play(send_request(known, READ))  # later reads are not delayed

    def test_read_is_retried_after_a_connection_reset(self) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster({"a": NodeState(leads=True), "b": NodeState(), "c": NodeState()})
        nodes = Nodes(OK, ResponseLost("reset"), OK, together=fake_cluster.together)
        nodes.run(send_request(known, READ))
        nodes.play(send_request(known, READ))
        assert nodes.hosts == ["a", "a", "a"]

    @pytest.mark.parametrize("found", ["a", "b"])
    def test_another_thread_finds_the_leader_before_this_one_has_searched(self, found: str) -> None:
        class Racing(NodePool):
            """Simulates another thread that finds the leader just as this thread starts a search."""

            @property
            def known(self) -> list[Node]:
                known = super().known
                self.set_leader(Node("http", found, 4001))
                return known

        known = make_cluster()
        known.nodes = Racing(known.nodes.seeds)
        known.nodes.set_leader(known.nodes.seeds[0])
        _, nodes = play(FakeCluster(), send_request(known, READ), ResponseLost("reset"), OK)
        assert nodes.hosts == ["a", found]

    @pytest.mark.parametrize("request_", [READ, WRITE], ids=["read", "write"])
    def test_leader_dies_just_after_it_was_found(self, request_: Request) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster(
            {"a": NodeState(leads=True), "b": NodeState(contact="5s"), "c": NodeState(contact="5s")}
        )

        def die(node: Node, request: Request) -> Reply:
            del fake_cluster.states["a"]
            raise NotSent("refused") if request.kind is RequestKind.WRITE else ResponseLost("reset")

        def elect(io_operation: SendAll) -> list[SendResult]:
            if len(nodes.looks) == 3:
                fake_cluster.states["c"] = NodeState(leads=True, term=3)
            return fake_cluster.together(io_operation)

        nodes = Nodes(die, OK, together=elect)
        assert nodes.play(send_request(known, request_)).node.host == "c"
        assert len(nodes.slept) == 1

    def test_leader_that_breaks_every_connection(self) -> None:
        known = make_cluster()
        fake_cluster = FakeCluster({"a": NodeState(leads=True), "b": NodeState(), "c": NodeState()})
        nodes = Nodes(ResponseLost("reset"), ResponseLost("reset"), together=fake_cluster.together)
        with pytest.raises(UnreachableError, match="reset"):
            nodes.play(send_request(known, READ))
        assert nodes.hosts == ["a", "a"]
        assert nodes.slept == []
