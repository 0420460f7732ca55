"""Consistency and availability of each read level when the leader dies, hangs or steps down."""

from collections.abc import Callable
from contextlib import closing

import pytest

from pyrqlite import OperationalError
from tests.cluster.failover.clusters import kill, step_down, stop
from tests.support.fault_clients import LEVELS, Clients, Watch, connection_factory
from tests.support.rqlited import RqlitedCluster, RqlitedNode

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.parametrize("fault", [kill, stop, step_down])
def test_reads_at_each_level_during_leader_fault(
    cluster: RqlitedCluster, fault: Callable[[RqlitedCluster, RqlitedNode], object]
) -> None:
    connect = connection_factory(cluster.hosts, timeout=None)
    watch = Watch()
    writers = Clients(connect, watch.write, count=2)
    readers = {level: Clients(connect, watch.read(level), count=1) for level in LEVELS}
    leader = cluster.leader()
    everybody = [writers, *readers.values()]

    def inject_fault(rest: list[Clients]) -> None:
        """Start all clients, inject the fault, and let the clients continue."""
        if not rest:
            for clients in everybody:
                clients.wait(5)
            fault(cluster, leader)
            for clients in everybody:
                clients.inject_fault(lambda: None, then=15)
            return
        with rest[0].working():
            inject_fault(rest[1:])

    inject_fault(everybody)
    if leader.suspended:
        leader.resume()
    if not leader.running:
        leader.restart()
    cluster.wait_ready()
    for level, clients in readers.items():
        print(
            clients.tally.summary(f"{fault.__name__}, reads at {level}"),
            f"{watch.stale[level]} stale",
        )
        clients.tally.show_errors()
        assert not clients.tally.ambiguous
        assert not clients.tally.failed, "a majority lived all the time"
    assert watch.stale["strong"] == 0


def test_reads_at_none_need_no_leader(cluster: RqlitedCluster) -> None:
    """Only one of the three nodes is running."""
    _, *others = cluster.nodes
    with closing(connection_factory(cluster.hosts, timeout=0.9, deadline=2.0)()) as connection:
        connection.execute("INSERT INTO written VALUES (1, 1, 0)")
        connection.execute("SELECT count(*) FROM written", level="none").fetchone()
        for node in others:
            node.kill()
        for _ in range(10):
            connection.execute("SELECT count(*) FROM written", level="none").fetchone()
        with pytest.raises(OperationalError) as caught:
            connection.execute("SELECT 1", level="strong", timeout=0.5)
        assert caught.value.attempts


def test_view_with_case_sensitive_like_needs_no_leader(cluster: RqlitedCluster) -> None:
    _, *others = cluster.nodes
    with closing(connection_factory(cluster.hosts, timeout=0.9, deadline=2.0)()) as connection:
        connection.execute("CREATE VIEW answer AS SELECT 42")
        connection.execute("PRAGMA case_sensitive_like = ON")
        connection.execute("SELECT * FROM answer", level="strong")
        connection.execute("SELECT * FROM answer", level="none")
        for node in others:
            node.kill()
        with pytest.raises(OperationalError):
            connection.execute("SELECT * FROM answer", level="strong", timeout=0.5)
        connection._session.database.expire_schema()
        assert connection.execute("SELECT * FROM answer", level="none").fetchone() == (42,)


def test_stale_read_is_retried_on_next_node(cluster: RqlitedCluster) -> None:
    """With `freshness`, a stale follower rejects the read. The leader never does."""
    follower = cluster.followers()[0]
    hosts = [follower.http_address, cluster.leader().http_address]
    with closing(connection_factory(hosts)()) as connection:
        read = connection.cursor(level="none", freshness=1e-9).execute
        for _ in range(5):
            assert read("SELECT 1").fetchone() == (1,)
