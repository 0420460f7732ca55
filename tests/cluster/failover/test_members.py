"""Membership changes and node discovery."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pyrqlite._cluster.discovery import update_nodes
from pyrqlite._runner import run
from pyrqlite._runtime import cache_clock
from pyrqlite.connection import Connection
from tests.support.fault_clients import SCHEMA, Clients, check, connection_factory, write
from tests.support.io_modes import IOMode
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, free_port, wait_until
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture
def spare_node(rqlited_binary: Path, tmp_path: Path) -> Iterator[RqlitedNode]:
    """A node that has not started yet."""
    node = RqlitedNode(rqlited_binary, tmp_path / "spare")
    yield node
    if node.running:
        node.kill()


def add(spare_node: RqlitedNode, cluster: RqlitedCluster) -> RqlitedCluster:
    spare_node.options = cluster.nodes[0].options
    spare_node.join = tuple(node.raft_address for node in cluster.nodes)
    spare_node.start()
    spare_node.wait_ready()
    return RqlitedCluster([*cluster.nodes, spare_node])


def remove(node: RqlitedNode, by: RqlitedNode) -> None:
    response = by.send("DELETE", "/remove", json.dumps({"id": node.raft_address}).encode())
    assert response.status == 200


def discover(connection: Connection) -> set[str]:
    """Run node discovery and return the addresses that the connection knows."""
    shared = connection._session.cluster
    run(update_nodes(shared), shared.transport.send)
    return {node.netloc for node in shared.nodes.others(())}


def test_all_nodes_are_replaced_in_turn(
    cluster_factory: ClusterFactory, spare_node: RqlitedNode
) -> None:
    """The only node in the connection URL is removed first."""
    cluster = cluster_factory(3)
    leader = cluster.leader()
    with closing(connection_factory([leader.http_address], timeout=30.0)()) as connection:
        connection.executescript(";".join(SCHEMA))
        assert discover(connection) == {node.http_address for node in cluster.nodes}
        clients = Clients(connection_factory([leader.http_address]), write, count=2)
        with clients.working():
            clients.wait(5)
            grown = add(spare_node, cluster)
            # Discovery is skipped while another client is running it.
            addresses = {node.http_address for node in grown.nodes}
            wait_until(lambda: discover(connection) == addresses, what="the new node is known")
            left = RqlitedCluster([node for node in grown.nodes if node is not leader])
            leader.send("POST", "/leader?wait")
            wait_until(lambda: grown.leader() is not leader, what="another leader")
            remove(leader, grown.leader())
            leader.kill()
            clients.inject_fault(lambda: None, then=10)
        assert discover(connection) >= {node.http_address for node in left.nodes}
    clients.tally.show_errors()
    check(connection_factory([left.leader().http_address], timeout=30.0), clients.tally)
    print(clients.tally.summary("a node is replaced"))


def test_a_removed_node_is_not_read_from(cluster_factory: ClusterFactory) -> None:
    """A removed node still serves reads at level `none`, with increasingly stale data."""
    cluster = cluster_factory(3)
    leader, (gone, _) = cluster.leader(), cluster.followers()
    hosts = [gone.http_address, leader.http_address]
    with closing(connection_factory(hosts)()) as connection:
        connection.execute("CREATE TABLE t (a)")
        discover(connection)
        remove(gone, leader)
        connection.execute("INSERT INTO t VALUES (1)")
        assert (
            gone.send("POST", "/db/query?level=none", b'["SELECT count(*) FROM t"]').status == 200
        )
        assert gone.http_address not in discover(connection)
        read = connection.cursor(level="none").execute
        wait_until(
            lambda: read("SELECT count(*) FROM t").fetchone() == (1,),
            what="the other follower has it",
        )
        # A node from the URL stays known, so that it is used again if it rejoins.
        assert gone.http_address in {
            node.netloc for node in connection._session.cluster.nodes.known
        }


def test_address_reused_by_another_cluster(cluster_factory: ClusterFactory) -> None:
    """The address now belongs to a single-node cluster with a higher Raft term than the real leader's."""
    cluster = cluster_factory(3)
    hosts = cluster.hosts
    stray = cluster.leader()
    with closing(connection_factory(hosts)()) as connection:
        connection.execute("CREATE TABLE t (a)")
        stray.kill()
        connection.execute("INSERT INTO t VALUES (1)")
        shutil.rmtree(stray.directory / "data")
        stray.join, stray.raft_port = (), free_port()
        stray.options = NodeOptions()
        left = RqlitedCluster([node for node in cluster.nodes if node is not stray])
        term = left.leader().status("store.raft.term")
        for _ in range(term):
            stray.restart()
            stray.wait_ready()
            stray.kill()
        stray.restart()
        stray.wait_ready()
        assert stray.status("store.raft.term") > term
        discover(connection)
        connection.execute("INSERT INTO t VALUES (2)")
        with closing(connection_factory(hosts)()) as other:
            other.execute("INSERT INTO t VALUES (3)")
        rows = connection.execute("SELECT a FROM t ORDER BY a", level="strong").fetchall()
        assert rows == [(1,), (2,), (3,)]


def test_only_seed_node_dies(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(3)
    leader = cluster.leader()
    with closing(connection_factory([leader.http_address])()) as connection:
        connection.execute("CREATE TABLE t (a)")
        discover(connection)
        leader.kill()
        connection.execute("INSERT INTO t VALUES (1)")
        for level in ("strong", "weak", "linearizable"):
            assert connection.execute("SELECT count(*) FROM t", level=level).fetchone() == (1,)
        assert connection.execute("SELECT 1", level="none").fetchone() == (1,)


@pytest.mark.parametrize(
    "listed", ["leader", "leader twice", "leader and retired node", "leader and follower"]
)
def test_new_process_that_holds_the_lock_survives_a_failover(
    cluster_factory: ClusterFactory, io_mode: IOMode, listed: str
) -> None:
    cluster = cluster_factory(3)
    leader = cluster.leader()
    hosts = [leader.http_address]
    if listed == "leader twice":
        hosts.append(f"localhost:{leader.http_port}")
    elif listed == "leader and retired node":
        hosts.append(f"127.0.0.1:{free_port()}")
    elif listed == "leader and follower":
        hosts.append(cluster.followers()[0].http_address)

    with closing(io_mode.connect(f"http://{','.join(hosts)}", autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.execute("BEGIN IMMEDIATE")
        connection._session.cluster.next_update = cache_clock.now()  # the first refresh is due
        connection.execute("SELECT count(*) FROM t")

        leader.kill()
        connection.execute("INSERT INTO t VALUES (1)")
        connection.commit()
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1,)


def test_read_replicas_serve_level_auto(
    cluster_factory: ClusterFactory, spare_node: RqlitedNode
) -> None:
    cluster = cluster_factory(3)
    spare_node.options = cluster.nodes[0].options
    spare_node.options = type(spare_node.options)(
        raft_timeout=spare_node.options.raft_timeout, extra=("-raft-non-voter",)
    )
    spare_node.join = tuple(node.raft_address for node in cluster.nodes)
    spare_node.start()
    spare_node.wait_ready()
    with closing(connection_factory([cluster.leader().http_address])()) as connection:
        connection.execute("CREATE TABLE t (a)")
        assert spare_node.http_address in discover(connection)
        read = connection.cursor(level="auto").execute
        wait_until(
            lambda: read("SELECT count(*) FROM t").fetchone() == (0,), what="the replica has it"
        )
        served = spare_node.send("GET", "/debug/vars?key=http").json
        count = served["http"]["queries"]
        read("SELECT count(*) FROM t").fetchone()
        assert spare_node.send("GET", "/debug/vars?key=http").json["http"]["queries"] > count
