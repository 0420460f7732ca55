"""Clients without a `timeout` recover from faults that produce no TCP reset or error."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.failover.clusters import FAULTS, OPTIONS, hosts_of, prepare_fault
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

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def nodes(
    rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RqlitedCluster]:
    with running_cluster(rqlited_binary, tmp_path_factory.mktemp("silence"), 3, OPTIONS) as cluster:
        yield cluster


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("work", ["blocking writes", "asyncio commits"])
def test_client_without_status_permission_recovers(
    nodes: RqlitedCluster, fault: str, work: str
) -> None:
    io_mode, perform, parts = (
        (SYNC, write, 1) if work.endswith("writes") else (ASYNCIO, transact, 2)
    )
    admin = connection_factory(hosts_of(nodes), user="admin", password="secret", timeout=30.0)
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
