"""A shared cluster that is restored to health before each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.failover.clusters import Wired, attach_wires, heal
from tests.support.rqlited import RqlitedCluster, running_cluster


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


@pytest.fixture
def wired_cluster(cluster: RqlitedCluster) -> Iterator[Wired]:
    with attach_wires(cluster) as wired:
        yield wired
