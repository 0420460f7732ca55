"""A shared cluster that is restored to health before each test."""

from collections.abc import Iterator

import pytest

from tests.cluster.failover.clusters import Wired, heal
from tests.support.rqlited import RqlitedCluster, running_cluster
from tests.support.servers import Start, starter

start_for_package = pytest.fixture(starter, name="start_for_package", scope="package")


@pytest.fixture(scope="package")
def fault_cluster(start_for_package: Start) -> RqlitedCluster:
    return start_for_package(running_cluster, "faults")


@pytest.fixture
def cluster(fault_cluster: RqlitedCluster) -> RqlitedCluster:
    """Three healthy nodes with freshly created tables."""
    heal(fault_cluster)
    return fault_cluster


@pytest.fixture
def wired_cluster(cluster: RqlitedCluster) -> Iterator[Wired]:
    with Wired(cluster) as wired:
        yield wired
