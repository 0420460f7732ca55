"""A shared cluster for the `verify` tests. Each test must leave all nodes with identical data."""

import pytest

from tests.integration.admin.verify.nodes import execute
from tests.support.node_contents import rows
from tests.support.rqlited import RqlitedCluster, running_cluster
from tests.support.servers import Start


@pytest.fixture(scope="module")
def own_cluster(start_for_module: Start) -> RqlitedCluster:
    """A three-node cluster for one test module, whose tests may inject faults."""
    return start_for_module(running_cluster, "verify")


@pytest.fixture
def empty_cluster(own_cluster: RqlitedCluster) -> RqlitedCluster:
    """The module's cluster, with all tables, views and triggers dropped."""
    leader = own_cluster.leader()
    objects = """
        SELECT type, name FROM sqlite_schema WHERE type != 'index' AND name NOT GLOB 'sqlite_*'
        AND (sql LIKE 'CREATE VIRTUAL%' OR name NOT GLOB 'f_*') ORDER BY type = 'table', rowid"""
    for kind, name in rows(leader, objects):
        execute(leader, f'DROP {kind} IF EXISTS "{name}"')
    return own_cluster
