"""Clusters configured to provoke differences between nodes."""

from pathlib import Path

import pytest

from tests.support.node_contents import PER_NODE, wait_for_replication
from tests.support.rqlited import RqlitedCluster, running_cluster, version_of
from tests.support.servers import Start, reset_server


@pytest.fixture(scope="session")
def uneven_nodes(rqlited_binary: Path, start_shared: Start) -> RqlitedCluster:
    """Three nodes. At each snapshot, one node optimizes its database and another vacuums."""
    # A newer leader would put its maintenance into the log, for all nodes, every millisecond.
    per_node = PER_NODE if version_of(rqlited_binary) < (10, 10, 2) else {}
    return start_shared(running_cluster, "uneven", per_node=per_node)


@pytest.fixture
def uneven_cluster(uneven_nodes: RqlitedCluster) -> RqlitedCluster:
    """The uneven nodes, all running, with empty databases."""
    uneven_nodes.revive()
    reset_server(uneven_nodes.leader().url)
    wait_for_replication(uneven_nodes)
    return uneven_nodes
