"""Every node applies writes although another program has added tables to one node's file."""

import sqlite3
from contextlib import closing

import pytest

from tests.integration.driver.determinism.workload import connect_to_cluster
from tests.support.node_contents import rows, wait_for_replication
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory

pytestmark = pytest.mark.cluster

SCHEMA = """
    CREATE TABLE user (id INTEGER PRIMARY KEY, preferences TEXT, username TEXT, settings TEXT);
    CREATE TABLE post (author REFERENCES user ON DELETE CASCADE);
"""
# The copy's definition has the words that a foreign key action on `user` would have.
ADDED = "CREATE TABLE _backup_tool (n); CREATE TABLE before_repair AS SELECT * FROM user"


@pytest.mark.every_case
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_no_node_skips_a_write(cluster_factory: ClusterFactory, role: str) -> None:
    cluster = cluster_factory(3, NodeOptions(foreign_keys=True))
    changed = cluster.leader() if role == "leader" else cluster.followers()[0]

    with connect_to_cluster(cluster, autocommit=True) as connection:
        connection.executescript(SCHEMA)
        connection.execute("INSERT INTO user (id) VALUES (1), (2), (3), (4)")
        connection.execute("DELETE FROM user WHERE id = 9")
        wait_for_replication(cluster)
        with closing(sqlite3.connect(changed.directory / "data" / "db.sqlite")) as file:
            file.executescript(ADDED)

        connection.execute("INSERT INTO post SELECT id FROM user")
        connection.execute("DELETE FROM user WHERE id = 1")
        connection.executescript("DELETE FROM user WHERE id = 2")
        with connection.transaction():
            connection.execute("DELETE FROM user WHERE id = 3")

    wait_for_replication(cluster)
    assert [rows(node, "SELECT author FROM post") for node in cluster.nodes] == [[(4,)]] * 3
