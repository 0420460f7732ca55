"""A shared cluster that is restored to health before each test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.determinism.nodes import wait_for_replication
from tests.failover.clients import SCHEMA, connection_factory
from tests.failover.wires import Wire
from tests.support.rqlited import RqlitedCluster, RqlitedNode, running_cluster


@pytest.fixture(scope="package")
def fault_cluster(
    rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RqlitedCluster]:
    with running_cluster(rqlited_binary, tmp_path_factory.mktemp("faults")) as cluster:
        yield cluster


@pytest.fixture
def cluster(fault_cluster: RqlitedCluster) -> RqlitedCluster:
    """Three healthy nodes with freshly created tables."""
    heal(fault_cluster)
    return fault_cluster


def heal(cluster: RqlitedCluster) -> None:
    """Revive all nodes and recreate the tables."""
    cluster.revive()
    with closing(connection_factory(hosts_of(cluster), timeout=30.0)()) as connection:
        connection.executescript(";".join(SCHEMA))
    wait_for_replication(cluster)


def hosts_of(cluster: RqlitedCluster) -> list[str]:
    return [node.http_address for node in cluster.nodes]


@dataclass
class Wired:
    """A cluster that clients reach through one `Wire` relay per node."""

    cluster: RqlitedCluster
    wires: dict[str, Wire]

    def wire(self, node: RqlitedNode) -> Wire:
        return self.wires[node.http_address]

    def translate(self, address: str) -> str:
        return f"http://{self.wires[address.removeprefix('http://')].address}"

    def connecting(self, **options: Any) -> Any:
        hosts = [wire.address for wire in self.wires.values()]
        return connection_factory(hosts, translate_address=self.translate, **options)


@contextmanager
def attach_wires(cluster: RqlitedCluster) -> Iterator[Wired]:
    """Put a `Wire` relay in front of each node."""
    with ExitStack() as stack:
        wires = {
            node.http_address: stack.enter_context(Wire(node.http_port)) for node in cluster.nodes
        }
        yield Wired(cluster, wires)


@pytest.fixture
def wired_cluster(cluster: RqlitedCluster) -> Iterator[Wired]:
    with attach_wires(cluster) as wired:
        yield wired
