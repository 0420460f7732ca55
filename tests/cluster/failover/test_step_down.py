"""The leader steps down unnoticed by the driver, and its successor then dies or hangs."""

from contextlib import closing

import pytest

from tests.support.fault_clients import Clients, check, connection_factory, write
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
ROUNDS = 2


@pytest.mark.parametrize("end", ["kill", "suspend"])
def test_successor_fails_after_step_down(cluster: RqlitedCluster, end: str) -> None:
    connect = connection_factory(cluster.hosts, timeout=0.9)
    clients = Clients(connect, write, count=2)
    for _ in range(ROUNDS):
        with closing(connect()) as connection:
            connection.execute(
                "DELETE FROM written WHERE client > 100"
            )  # now the driver knows the leader
            known = connection._session.cluster.nodes.leader
            before = cluster.leader()
            assert known is not None
            assert known.netloc == before.http_address
            before.send("POST", "/leader?wait")
            successor = cluster.leader()
            assert successor is not before
            assert connection._session.cluster.nodes.leader == known
            getattr(successor, end)()
            with clients.working():
                clients.inject_fault(lambda: None, then=6)
        if successor.suspended:
            successor.resume()
        else:
            successor.restart()
        cluster.wait_ready()
    clients.tally.show_errors()
    check(connection_factory(cluster.hosts, timeout=30.0), clients.tally)
    print(clients.tally.summary(f"step-down, then {end} of the new leader"))
