"""Node selection: backoff, leader tracking, membership changes and selectors."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite import InterfaceError
from pyrqlite._cluster.node_pool import FIRST_BACKOFF, MAX_BACKOFF, ClusterMember, NodePool
from pyrqlite._transport.sans_io import RequestKind
from pyrqlite.node import Node, node_from_url
from pyrqlite.selectors import (
    Candidates,
    Leader,
    Nearest,
    NodeSelector,
    Random,
    RoundRobin,
    make_selector,
)

pytestmark = pytest.mark.main

A, B, C, D = (Node("http", name, 4001) for name in "abcd")


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def pool(clock: Clock) -> NodePool:
    return NodePool([A, B, C], clock=clock)


class TestBackoff:
    def test_failed_node_is_tried_last(self, pool: NodePool) -> None:
        pool.mark_failed(A)
        assert pool.others(()) == [B, C, A]
        assert pool.choose(RequestKind.WRITE) == pool.choose(RequestKind.ANY_NODE) == B

    def test_backoff_expires(self, pool: NodePool, clock: Clock) -> None:
        pool.mark_failed(A)
        clock.now += FIRST_BACKOFF
        assert not pool.is_in_backoff(A)
        assert pool.others(()) == [A, B, C]

    def test_backoff_grows_to_a_limit(self, pool: NodePool, clock: Clock) -> None:
        seconds = []
        for _ in range(12):
            pool.mark_failed(A)
            began = clock.now
            while pool.is_in_backoff(A):
                clock.now += FIRST_BACKOFF
            seconds.append(clock.now - began)
        assert seconds[:4] == [FIRST_BACKOFF * 2**n for n in range(4)]
        assert seconds[-1] == MAX_BACKOFF
        assert pool.seconds_failing(A) == sum(seconds)

    def test_failures_during_backoff_do_not_extend_it(self, pool: NodePool, clock: Clock) -> None:
        for _ in range(20):
            pool.mark_failed(A)
        clock.now += FIRST_BACKOFF
        assert not pool.is_in_backoff(A)

    def test_response_clears_backoff(self, pool: NodePool) -> None:
        pool.mark_failed(A)
        pool.mark_alive(A)
        assert pool.others(()) == [A, B, C]
        assert pool.seconds_failing(A) == 0

    def test_node_is_chosen_even_if_all_are_in_backoff(self, pool: NodePool, clock: Clock) -> None:
        for node in (B, C, A):
            pool.mark_failed(node)
            clock.now += 0.1
        assert pool.others(()) == [B, C, A]
        assert pool.choose(RequestKind.WRITE) == B
        assert pool.choose(RequestKind.ANY_NODE) in (A, B, C)

    def test_failure_during_selection_affects_the_next_read(self, clock: Clock) -> None:
        class Learning:
            """A clock that reports another thread's failure during the last clock read."""

            looks = 0

            def __call__(self) -> float:
                self.looks -= 1
                if self.looks == 0:
                    own.mark_failed(A)
                return clock.now

        learning = Learning()
        own = NodePool([A, B], Leader(), learning)
        own.mark_failed(B)
        clock.now += FIRST_BACKOFF
        learning.looks = 3
        assert own.choose(RequestKind.ANY_NODE) == A
        assert learning.looks < 0
        assert own.choose(RequestKind.ANY_NODE) == B

    def test_reads_return_to_a_node_after_its_backoff(self, clock: Clock) -> None:
        pool = NodePool([A, B], Leader(), clock)
        pool.mark_failed(A)
        assert pool.choose(RequestKind.ANY_NODE) == B
        clock.now += FIRST_BACKOFF
        assert pool.choose(RequestKind.ANY_NODE) == A


class TestLeader:
    def test_known_leader_is_tried_first(self, pool: NodePool) -> None:
        assert pool.choose(RequestKind.WRITE) == A
        pool.set_leader(C)
        assert pool.choose(RequestKind.WRITE) == pool.choose(RequestKind.READ) == C

    @pytest.mark.parametrize("how", ["mark_failed", "unset_leader"])
    def test_is_forgotten(self, pool: NodePool, clock: Clock, how: str) -> None:
        pool.set_leader(D)
        assert pool.lost_at is None
        getattr(pool, how)(D)
        assert pool.leader is None
        assert pool.lost_at == clock.now

    def test_leader_is_forgotten_even_during_backoff(self, pool: NodePool) -> None:
        pool.mark_failed(B)
        pool.set_leader(B)
        pool.mark_failed(B)
        assert pool.leader is None

    def test_other_node_failures_keep_the_leader(self, pool: NodePool) -> None:
        pool.set_leader(A)
        pool.mark_failed(B)
        pool.unset_leader(C)
        assert (pool.leader, pool.lost_at) == (A, None)


class TestMembers:
    def test_discovered_nodes_come_after_seeds(self, pool: NodePool) -> None:
        pool.set_members({D: ClusterMember("4", True), B: ClusterMember("2", True)}, ())
        assert pool.others(()) == pool.known == [A, B, C, D]

    def test_unlisted_nodes_are_dropped(self, pool: NodePool) -> None:
        pool.set_members({D: ClusterMember("4", True)}, ())
        pool.mark_failed(D)
        pool.set_members({}, ())
        assert D not in pool.known
        assert not pool.is_in_backoff(D)

    def test_users_nodes_are_never_forgotten(self, pool: NodePool) -> None:
        pool.set_members({A: ClusterMember("1", True)}, [B, C])
        assert pool.others(()) == [A]
        assert pool.known == [A, B, C]
        pool.set_members({}, [A, B, C])
        assert pool.others(()) == [A, B, C]
        pool.set_members({}, ())
        assert pool.others(()) == [A, B, C]

    def test_level_auto_prefers_read_replicas(self, pool: NodePool) -> None:
        assert pool.choose(RequestKind.AUTO) == A
        pool.set_leader(B)
        pool.set_members({B: ClusterMember("2", True), C: ClusterMember("3", False)}, ())
        assert pool.choose(RequestKind.AUTO) == C
        pool.mark_failed(C)
        assert pool.choose(RequestKind.AUTO) == B
        assert pool.choose(RequestKind.WRITE) == B


class TestNearest:
    def select(self, nearest: Nearest, **milliseconds: float) -> str:
        nodes = {
            node: milliseconds[node.host] / 1000 for node in (A, B, C) if node.host in milliseconds
        }
        return nearest.select(Candidates((A, B, C), None, nodes)).host

    def test_unmeasured(self) -> None:
        assert self.select(Nearest()) == "a"

    def test_fastest(self) -> None:
        assert self.select(Nearest(), a=30, b=10, c=20) == "b"

    def test_measured_before_unmeasured(self) -> None:
        assert self.select(Nearest(), c=20) == "c"

    def test_small_latency_changes_keep_the_selection(self) -> None:
        nearest = Nearest()
        assert self.select(nearest, a=10, b=11) == "a"
        assert self.select(nearest, a=11, b=8) == "a"
        assert self.select(nearest, a=11, b=7) == "b"
        assert self.select(nearest, a=9, b=11) == "b"
        assert self.select(nearest, a=0.4, b=0.8) == "b"
        assert self.select(nearest, a=0.2, b=0.8) == "a"

    def test_removed_node_is_replaced(self) -> None:
        nearest = Nearest()
        assert self.select(nearest, a=10, b=11) == "a"
        assert nearest.select(Candidates((B, C), None, {B: 0.011})) == B

    @given(st.lists(st.dictionaries(st.sampled_from([A, B, C]), st.floats(1e-6, 10)), max_size=20))
    def test_chosen_latency_stays_close_to_the_lowest(
        self, measurements: list[dict[Node, float]]
    ) -> None:
        nearest = Nearest()
        for latency in measurements:
            chosen = nearest.select(Candidates((A, B, C), None, latency))
            if latency:
                best = min(latency.values())
                assert latency[chosen] <= max(best * 1.5, best + 0.0005) * (1 + 1e-9)

    def test_outliers_weigh_little(self, pool: NodePool) -> None:
        pool.add_latency(A, 0.001)
        pool.add_latency(B, 0.002)
        assert pool.choose(RequestKind.ANY_NODE) == A
        pool.add_latency(A, 0.003)
        assert pool.choose(RequestKind.ANY_NODE) == A
        for _ in range(20):
            pool.add_latency(A, 0.020)
        assert pool.choose(RequestKind.ANY_NODE) == B


class TestSelectors:
    CANDIDATES = Candidates((A, B, C), B, {})

    def test_leader(self) -> None:
        assert Leader().select(self.CANDIDATES) == B
        assert Leader().select(Candidates((A, B), None, {})) == A

    def test_round_robin(self) -> None:
        selector = RoundRobin()
        assert [selector.select(self.CANDIDATES) for _ in range(4)] == [A, B, C, A]

    def test_random(self) -> None:
        selector = Random()
        seen = Counter(selector.select(self.CANDIDATES) for _ in range(600))
        assert set(seen) == {A, B, C}
        assert min(seen.values()) > 100

    @pytest.mark.parametrize(
        ("name", "kind"),
        [("leader", Leader), ("nearest", Nearest), ("round_robin", RoundRobin), ("random", Random)],
    )
    def test_names(self, name: str, kind: type) -> None:
        assert type(make_selector(name)) is kind

    def test_unknown_name(self) -> None:
        with pytest.raises(InterfaceError, match="round_robin"):
            make_selector("fastest")

    def test_custom_selector(self, pool: NodePool) -> None:
        class Last:
            def select(self, candidates: Candidates) -> Node:
                return candidates.nodes[-1]

        last: NodeSelector = Last()
        assert make_selector(last) is last
        own = NodePool([A, B, C], last)
        assert own.choose(RequestKind.ANY_NODE) == C
        own.mark_failed(C)
        assert own.choose(RequestKind.ANY_NODE) == B
        assert own.choose(RequestKind.WRITE) == A


@pytest.mark.parametrize(
    "url",
    [
        "",
        "host:4001",
        "//host:4001",
        "ftp://host:4001",
        "file:///etc/passwd",
        "javascript:alert(1)",
        "http://",
        "http://:4001",
        "http://host:0",
        "http://host:65536",
        "http://host:-1",
        "http://host:x",
        "http://ho st:4001",
        "http://host\r\nX-Evil: 1:4001",
        "http://host\x00:4001",
        "http://[::1:4001",
        "http://a,b:4001",
    ],
)
def test_invalid_address(url: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        print(node_from_url(url))


@pytest.mark.parametrize(
    ("url", "node"),
    [
        ("http://host:4001", Node("http", "host", 4001)),
        ("http://host", Node("http", "host", 80)),
        ("https://host/", Node("https", "host", 443)),
        ("HTTP://Host:4001/db/execute?redirect", Node("http", "host", 4001)),
        ("http://[::1]:4001", Node("http", "::1", 4001)),
        ("http://[fe80::1%eth0]:4001", Node("http", "fe80::1%eth0", 4001)),
        ("http://user:password@host:4001", Node("http", "host", 4001)),
        (
            "http://rqlite-0.rqlite_internal.svc:4001",
            Node("http", "rqlite-0.rqlite_internal.svc", 4001),
        ),
    ],
)
def test_addresses(url: str, node: Node) -> None:
    assert node_from_url(url) == node
