"""The leader is killed or stopped under writes, transactions and reads."""

import itertools
from contextlib import closing

import pytest

from pyrqlite.connection import Connection
from tests.cluster.failover.clusters import Fault, kill, step_down, stop
from tests.support.fault_clients import (
    TRANSACTIONS,
    WRITES,
    Clients,
    Operation,
    Perform,
    Work,
    check,
    connection_factory,
    write,
)
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.rqlited import RqlitedCluster, RqlitedNode

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def restart_all(cluster: RqlitedCluster, leader: RqlitedNode) -> None:
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.restart()


def run_with_fault(
    cluster: RqlitedCluster, fault: Fault, work: Work, *, exactly_once: bool, io_mode: IOMode = SYNC
) -> str:
    """Inject `fault` while clients run, repair the cluster and check the data. Return a summary."""
    connect = connection_factory(
        cluster.hosts,
        autocommit=work.autocommit,
        exactly_once=exactly_once,
        io_mode=io_mode,
        timeout=None,  # a suspended leader is detected even without a timeout
    )
    clients = Clients(connect, work.perform)
    leader = cluster.leader()
    with clients.working():
        clients.wait(5)
        clients.inject_fault(lambda: fault(cluster, leader), then=15)
    if leader.suspended:
        leader.resume()
    if not leader.running:
        leader.restart()
    cluster.wait_ready()
    clients.tally.show_errors()
    check(connection_factory(cluster.hosts, timeout=30.0), clients.tally, work.parts)
    if exactly_once:
        assert not clients.tally.ambiguous
    once = ", exactly once" if exactly_once else ""
    return clients.tally.summary(f"{fault.__name__}, {work.name}{once}")


# Every combination for a killed or suspended leader, and one case for each milder fault.
CASES = [
    *itertools.product([kill, stop], [WRITES, TRANSACTIONS], [False, True]),
    (step_down, WRITES, False),
    (step_down, TRANSACTIONS, True),
    (restart_all, WRITES, True),
    (restart_all, TRANSACTIONS, False),
]


@pytest.mark.parametrize(
    ("fault", "work", "exactly_once"),
    [
        pytest.param(*case, id=f"{case[0].__name__}-{case[1].name}{'-once' * case[2]}")
        for case in CASES
    ],
)
def test_no_write_is_lost_or_duplicated(
    cluster: RqlitedCluster, fault: Fault, work: Work, exactly_once: bool
) -> None:
    print(run_with_fault(cluster, fault, work, exactly_once=exactly_once))


@pytest.mark.parametrize("fault", [kill, stop])
def test_no_write_is_lost_or_duplicated_with_asyncio(cluster: RqlitedCluster, fault: Fault) -> None:
    print("asyncio", run_with_fault(cluster, fault, WRITES, exactly_once=True, io_mode=ASYNCIO))


def read(connection: Connection, operation: Operation) -> None:
    connection.execute("SELECT count(*) FROM written").fetchone()


@pytest.mark.parametrize("perform", [write, read])
def test_first_request_while_the_leader_is_stopped(
    cluster: RqlitedCluster, perform: Perform
) -> None:
    """Followers would take a minute to respond, and then redirect to the old leader."""
    leader = cluster.leader()
    hosts = [node.http_address for node in (*cluster.followers(), leader)]
    leader.suspend()
    with closing(connection_factory(hosts, timeout=None, deadline=30.0)()) as connection:
        perform(connection, (1, 1))
