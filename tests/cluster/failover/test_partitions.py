"""Partitions between nodes, with clients that reach either all nodes or only one side."""

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
import tenacity

from tests.cluster.failover.clusters import Wired, heal
from tests.cluster.failover.partitions import CAN_TELL_NODES_APART, Network
from tests.support.fault_clients import (
    LEVELS,
    TRANSACTIONS,
    WRITES,
    Clients,
    Watch,
    Work,
    check,
    connection_factory,
    write,
)
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.rqlited import RqlitedCluster, RqlitedNode, running_cluster, wait_until
from tests.support.servers import Start

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.skipif(
        not CAN_TELL_NODES_APART, reason="there is no /proc that says which node has a connection"
    ),
]


@pytest.fixture(scope="module")
def net() -> Iterator[Network]:
    with Network() as network:
        yield network


@pytest.fixture(scope="module")
def networked_cluster(net: Network, start_for_module: Start) -> RqlitedCluster:
    return start_for_module(running_cluster, "partitions", advertise=net.add)


@pytest.fixture
def cluster(net: Network, networked_cluster: RqlitedCluster) -> RqlitedCluster:
    """Three fully connected nodes with empty tables."""
    net.repair()
    heal(networked_cluster)
    return networked_cluster


Fault = Callable[[Network, RqlitedNode, Sequence[RqlitedNode]], None]


def isolated_leader(net: Network, leader: RqlitedNode, others: Sequence[RqlitedNode]) -> None:
    net.isolate(leader)


def deaf_leader(net: Network, leader: RqlitedNode, others: Sequence[RqlitedNode]) -> None:
    """The leader can send to its followers but receives nothing from them."""
    net.cut(*((other, leader) for other in others))


def mute_leader(net: Network, leader: RqlitedNode, others: Sequence[RqlitedNode]) -> None:
    net.cut(*((leader, other) for other in others))


def bridge(net: Network, leader: RqlitedNode, others: Sequence[RqlitedNode]) -> None:
    """Cut the link between the leader and one follower. Both still reach the third node."""
    net.part(leader, others[0])


def isolated_follower(net: Network, leader: RqlitedNode, others: Sequence[RqlitedNode]) -> None:
    net.isolate(others[0])


# Faults that leave the leader without a quorum.
QUORUM_LOSSES = (isolated_leader, deaf_leader, mute_leader)


def run_with_fault(
    cluster: RqlitedCluster,
    net: Network,
    fault: Fault,
    work: Work,
    *,
    exactly_once: bool,
    io_mode: IOMode = SYNC,
) -> str:
    """Partition and repair the network while clients that reach all nodes run. Return a summary."""
    connect = connection_factory(
        cluster.hosts,
        autocommit=work.autocommit,
        exactly_once=exactly_once,
        io_mode=io_mode,
        timeout=None,
    )
    clients = Clients(connect, work.perform)
    leader, others = cluster.leader(), cluster.followers()
    with clients.working():
        clients.wait(5)
        fault(net, leader, others)
        if fault in QUORUM_LOSSES:
            wait_until(lambda: not claims(leader), what="the leader notices")
        clients.wait(10 // work.parts**2)
        clients.inject_fault(net.repair, then=5)
    cluster.wait_ready()
    clients.tally.show_errors()
    check(connection_factory(cluster.hosts, timeout=30.0), clients.tally, work.parts)
    if exactly_once:
        assert not clients.tally.ambiguous
    once = ", exactly once" if exactly_once else ""
    return clients.tally.summary(f"{fault.__name__}, {io_mode.name}, {work.name}{once}")


def claims(node: RqlitedNode) -> bool:
    return bool(node.status("store.raft.state") == "Leader")


SHORT_TIMEOUTS = tenacity.Retrying(
    stop=tenacity.stop_after_delay(0.3), wait=tenacity.wait_fixed(0.05)
)
CASES = [
    *itertools.product([isolated_leader], [WRITES, TRANSACTIONS], [False, True]),
    (deaf_leader, WRITES, True),
    (deaf_leader, TRANSACTIONS, False),
    (mute_leader, WRITES, False),
    (mute_leader, TRANSACTIONS, True),
    (bridge, WRITES, False),
    (bridge, TRANSACTIONS, True),
    (isolated_follower, WRITES, True),
    (isolated_follower, TRANSACTIONS, False),
]


@pytest.mark.parametrize(
    ("fault", "work", "exactly_once"),
    [
        pytest.param(*case, id=f"{case[0].__name__}-{case[1].name}{'-once' * case[2]}")
        for case in CASES
    ],
)
def test_no_write_is_lost_or_duplicated(
    cluster: RqlitedCluster, net: Network, fault: Fault, work: Work, exactly_once: bool
) -> None:
    print(run_with_fault(cluster, net, fault, work, exactly_once=exactly_once))


def test_no_write_is_lost_or_duplicated_with_asyncio(cluster: RqlitedCluster, net: Network) -> None:
    print(run_with_fault(cluster, net, isolated_leader, WRITES, exactly_once=True, io_mode=ASYNCIO))


@pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "once"])
def test_half_of_the_clients_are_with_the_isolated_leader(
    cluster: RqlitedCluster, net: Network, exactly_once: bool
) -> None:
    """Each half reaches only the nodes on its side."""
    leader, others = cluster.leader(), cluster.followers()
    with Wired(cluster) as minority, Wired(cluster) as majority:
        minority_clients, majority_clients = (
            Clients(
                wired.connecting(exactly_once=exactly_once, timeout=0.9, retry=SHORT_TIMEOUTS),
                write,
                count=2,
                first=first,
            )
            for first, wired in ((0, minority), (2, majority))
        )
        with minority_clients.working(), majority_clients.working():
            for clients in (minority_clients, majority_clients):
                clients.wait(5)
            net.isolate(leader)
            majority.wire(leader).cut()
            for node in others:
                minority.wire(node).cut()
            majority_clients.wait(15)
            if not exactly_once:
                wait_until(lambda: minority_clients.tally.failed, what="the minority fails")
            net.repair()
            for wire in (*minority.wires.values(), *majority.wires.values()):
                wire.repair()
            for clients in (minority_clients, majority_clients):
                clients.inject_fault(lambda: None, then=5)
    cluster.wait_ready()
    tally = minority_clients.tally | majority_clients.tally
    tally.show_errors()
    check(connection_factory(cluster.hosts, timeout=30.0), tally)
    if exactly_once:
        assert not tally.ambiguous
    print(minority_clients.tally.summary("with the isolated leader"))
    print(majority_clients.tally.summary("with the others"))


@contextmanager
def all_working(everybody: Sequence[Clients]) -> Iterator[None]:
    """Run all clients during the block, and for three more operations each."""
    with ExitStack() as stack:
        for clients in everybody:
            stack.enter_context(clients.working())
        for clients in everybody:
            clients.wait(5)
        yield
        for clients in everybody:
            clients.inject_fault(lambda: None, then=3)


@pytest.mark.parametrize("fault", [*QUORUM_LOSSES, bridge])
def test_reads_continue_at_each_level(cluster: RqlitedCluster, net: Network, fault: Fault) -> None:
    """Clients that can reach all nodes keep reading."""
    connect = connection_factory(cluster.hosts, timeout=None)
    watch = Watch()
    writers = Clients(connect, watch.write, count=2)
    readers = {level: Clients(connect, watch.read(level), count=1) for level in LEVELS}
    everybody = [writers, *readers.values()]
    with all_working(everybody):
        fault(net, cluster.leader(), cluster.followers())
        for clients in everybody:
            clients.wait(10)
        net.repair()
    for level, clients in readers.items():
        summary = clients.tally.summary(f"{fault.__name__}, reads at {level}")
        print(summary, f"{watch.stale[level]} stale")
        clients.tally.show_errors()
        assert not clients.tally.failed, "a majority lived all the time"
    assert watch.stale["strong"] == 0


def was_refused(clients: Clients) -> bool:
    return bool(clients.tally.failed)


@pytest.mark.parametrize("fault", QUORUM_LOSSES)
def test_reads_from_leader_without_quorum(
    cluster: RqlitedCluster, net: Network, fault: Fault
) -> None:
    """Clients that reach only this leader get current data or an error, except at level `none`."""
    leader = cluster.leader()
    others = cluster.followers()
    watch = Watch()
    writers = Clients(connection_factory(cluster.hosts), watch.write, count=2)
    alone = connection_factory(
        [leader.http_address],
        discovery=False,
        translate_address=lambda url: url if url == leader.url else None,
        retry=SHORT_TIMEOUTS,
    )
    levels = (*LEVELS, "auto")
    readers = {level: Clients(alone, watch.read(level), count=1) for level in levels}
    everybody = [writers, *readers.values()]
    with all_working(everybody):
        fault(net, leader, others)
        wait_until(lambda: not claims(leader), what="the leader notices")
        writers.wait(10)
        readers["none"].wait(5)
        for level, clients in readers.items():
            if level != "none":
                wait_until(partial(was_refused, clients), what=f"{level} is refused")
        net.repair()
    for level, clients in readers.items():
        summary = clients.tally.summary(f"{fault.__name__}, its reads at {level}")
        print(summary, f"{watch.stale[level]} stale")
    assert watch.stale["none"]
    assert watch.stale["strong"] == 0
