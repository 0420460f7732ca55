"""Random, overlapping faults of all kinds."""

import os
import random
from contextlib import closing

import pytest

from tests.cluster.failover.clusters import Wired
from tests.support.fault_clients import Clients, check, connection_factory, write
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class FaultInjector:
    """Disrupts one node or its relay at a time, so that the cluster keeps a quorum."""

    def __init__(self, wired_cluster: Wired, seed: int) -> None:
        self._wired = wired_cluster
        self._chance = random.Random(seed)
        self.done: list[str] = []

    def inject(self, clients: Clients) -> None:
        """Inject a random fault, let the clients make progress, then repair it."""
        cluster, chance = self._wired.cluster, self._chance
        node = chance.choice(cluster.nodes) if chance.random() < 0.3 else cluster.leader()
        kind = chance.choice(("kill", "stop", "step down", "cut", "cut and kill"))
        self.done.append(kind)
        wire = self._wired.wire(node)
        if kind.startswith("cut"):
            wire.cut()
        if kind.endswith("kill"):
            node.kill()
        if kind == "stop":
            node.suspend()
        if kind == "step down":
            cluster.leader().send("POST", "/leader?wait")
        clients.wait(chance.randint(1, 3))
        wire.repair()
        cluster.revive()


def rounds(wired_cluster: Wired, seed: int, count: int) -> str:
    injector = FaultInjector(wired_cluster, seed)
    io_mode = (SYNC, ASYNCIO)[seed % 2]
    connect = wired_cluster.connecting(exactly_once=True, timeout=0.9, io_mode=io_mode)
    clients = Clients(connect, write, count=4)
    with clients.working():
        for _ in range(count):
            injector.inject(clients)
        clients.inject_fault(lambda: None, then=5)
    clients.tally.show_errors()
    check(connection_factory(wired_cluster.cluster.hosts, timeout=30.0), clients.tally)
    assert not clients.tally.ambiguous
    return clients.tally.summary(f"seed {seed}, {io_mode.name}: {', '.join(injector.done)}")


@pytest.mark.parametrize("seed", range(int(os.environ.get("FAULT_RUNS", "1"))))
def test_fault_injection(wired_cluster: Wired, seed: int) -> None:
    """Set FAULT_RUNS=10 for ten runs. Each run takes several seconds."""
    print(rounds(wired_cluster, seed, 4))


def test_threads_with_one_connection(cluster: RqlitedCluster) -> None:
    """Eight threads share one connection while the leader is killed."""
    with closing(connection_factory(cluster.hosts, exactly_once=True)()) as connection:

        class SharedConnection:
            """A wrapper that keeps the threads from closing the shared connection."""

            autocommit = True
            execute = connection.execute

            def close(self) -> None:
                """Leave the connection open for the other threads."""

        clients = Clients(lambda: SharedConnection(), write, count=8)  # type: ignore[arg-type,return-value]
        with clients.working():
            clients.wait(5)
            leader = cluster.leader()
            clients.inject_fault(leader.kill, then=5)
    check(connection_factory(cluster.hosts, timeout=30.0), clients.tally)
    assert not clients.tally.ambiguous
    print(clients.tally.summary("eight threads, one connection"))
