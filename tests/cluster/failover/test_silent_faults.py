"""Clients without a `timeout` recover from faults that produce no TCP reset or error."""

from contextlib import closing

import pytest

from tests.cluster.failover.clusters import FAULTS, OPTIONS, prepare_fault
from tests.support.fault_clients import (
    SCHEMA,
    Clients,
    check,
    connection_factory,
    transact,
    write,
)
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.rqlited import RqlitedCluster, running_cluster
from tests.support.servers import Start

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def nodes(start_for_module: Start) -> RqlitedCluster:
    return start_for_module(running_cluster, "silence", 3, OPTIONS)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("work", ["blocking writes", "asyncio commits"])
def test_client_without_status_permission_recovers(
    nodes: RqlitedCluster, fault: str, work: str
) -> None:
    io_mode, perform, parts = (
        (SYNC, write, 1) if work.endswith("writes") else (ASYNCIO, transact, 2)
    )
    admin = connection_factory(nodes.hosts, user="admin", password="secret", timeout=30.0)
    with closing(admin()) as connection:
        connection.executescript(";".join(SCHEMA))
    with prepare_fault(nodes, fault) as (hosts, inject_fault):
        connect = connection_factory(
            hosts,
            io_mode=io_mode,
            user="no-status",
            password="secret",
            timeout=None,
            autocommit=parts == 1,
        )
        clients = Clients(connect, perform, count=8)
        with clients.working():
            clients.wait(2)
            clients.inject_fault(inject_fault, then=3)
    check(admin, clients.tally, parts)
    print(clients.tally.summary(f"{fault}, {work}"))
