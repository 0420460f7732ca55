"""Promoting and demoting nodes, from Python and from the command line."""

import pytest

from pyrqlite import Connection, NotSupportedError, ProgrammingError, events
from pyrqlite._cli import main
from pyrqlite.admin import check
from tests.support.clients import Connect
from tests.support.io_modes import IOMode
from tests.support.rqlited import RqlitedNode, wait_until
from tests.support.servers import ClusterFactory

has_roles = pytest.mark.since(10, 6, reason="older servers cannot change a node's role")


def read_only_nodes(connection: Connection) -> list[str]:
    return [node.id for node in connection.admin.nodes() if not node.voter]


def problems(url: str) -> list[str]:
    return [finding.kind for finding in check(url, probes=False).errors]


@has_roles
@pytest.mark.cluster
def test_reads_and_failover_follow_the_roles(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    io_mode: IOMode,
    calls: list[events.Call],
) -> None:
    cluster = cluster_factory()
    leader = cluster.leader()
    follower = cluster.followers()[0]
    connection = connect_autocommit(leader.url, io_mode=io_mode)
    connection.execute("CREATE TABLE t (a)")

    def node_for_auto_reads() -> str | None:
        connection.execute("SELECT 1", level="auto")
        return calls[-1].requests[-1].node

    for _ in range(2):  # the second call does nothing
        connection.admin.demote(follower.raft_address)
    assert read_only_nodes(connection) == [follower.raft_address]
    assert node_for_auto_reads() == follower.url
    assert problems(leader.url) == ["voters"]

    connection.admin.promote(follower.raft_address)
    assert read_only_nodes(connection) == []
    assert node_for_auto_reads() == leader.url
    assert problems(leader.url) == []

    leader.kill()
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(ProgrammingError, match="no quorum"):
        connection.admin.demote(follower.raft_address, wait=1)
    assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


@has_roles
@pytest.mark.cluster
def test_commands_demote_the_leader(
    cluster_factory: ClusterFactory,
    connect_autocommit: Connect,
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = cluster_factory()
    former = cluster.leader()
    connection = connect_autocommit(former.url)
    connection.execute("CREATE TABLE t (a)")

    assert main(["demote", cluster.followers()[0].url, former.raft_address]) == 0
    assert "is read-only" in capsys.readouterr().out
    connection.execute("INSERT INTO t VALUES (1)")
    wait_until(lambda: cluster.leader() is not former, what="another node leads")
    assert read_only_nodes(connection) == [former.raft_address]

    assert main(["promote", former.url, former.raft_address]) == 0
    assert "is a voter" in capsys.readouterr().out
    assert read_only_nodes(connection) == []


@has_roles
@pytest.mark.rqlited
def test_mistakes(rqlited_node: RqlitedNode, connect_autocommit: Connect, io_mode: IOMode) -> None:
    admin = connect_autocommit(rqlited_node.url, io_mode=io_mode).admin
    for change in admin.promote, admin.demote:
        with pytest.raises(ProgrammingError, match="no node with the id 'nobody'"):
            change("nobody")
    with pytest.raises(ProgrammingError, match="the only voter"):
        admin.demote(admin.leader().id)


@pytest.mark.before(10, 6, reason="newer servers can change a node's role")
@pytest.mark.rqlited
def test_older_server(
    rqlited_node: RqlitedNode, connect_autocommit: Connect, io_mode: IOMode
) -> None:
    admin = connect_autocommit(rqlited_node.url, io_mode=io_mode).admin
    for change in admin.promote, admin.demote:
        with pytest.raises(NotSupportedError, match=r"upgrade the nodes to rqlite 10\.6"):
            change(admin.leader().id)


def test_embedded_database(connect_autocommit: Connect, io_mode: IOMode) -> None:
    admin = connect_autocommit(":memory:", io_mode=io_mode).admin
    for change in admin.promote, admin.demote:
        with pytest.raises(NotSupportedError, match="only one node"):
            change("1")
