"""A cluster with foreign keys, shared by the tests that do not change its nodes."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.advice import LIBRARY, connect
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.rqlited import NodeOptions, RqlitedCluster, running_cluster
from tests.support.servers import Start, starter

start_for_package = pytest.fixture(starter, name="start_for_package", scope="package")


@pytest.fixture(scope="package")
def shared_cluster(start_for_package: Start) -> RqlitedCluster:
    options = NodeOptions(foreign_keys=True, raft_timeout="1s")
    return start_for_package(running_cluster, "advice", 3, options)


@pytest.fixture
def cluster(shared_cluster: RqlitedCluster, tmp_path: Path) -> RqlitedCluster:
    """Three nodes that run with `-fk`, and hold only the authors and their books."""
    with closing(sqlite3.connect(tmp_path / "library.db")) as database:
        database.executescript(LIBRARY)

    with connect(shared_cluster) as connection:
        connection.admin.load(tmp_path / "library.db")
    return shared_cluster
