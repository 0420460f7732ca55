"""Calls wait while the only known node restarts; health checks and cleanup do not wait."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import UnreachableError, events
from pyrqlite._cluster import cluster
from pyrqlite._cluster.failover import send_request
from pyrqlite._transport.sans_io import NodeUnresponsive, NotSent
from pyrqlite.admin import check
from tests.support import canned_nodes as nodes
from tests.support import fake_cluster as scripted
from tests.support.fake_cluster import OK, READ
from tests.support.io_modes import IOMode
from tests.support.replica_sites import ROWS, Site, poll_next
from tests.support.servers import RestartingServer


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RestartingServer]:
    with closing(RestartingServer(tmp_path)) as server:
        monkeypatch.setattr(cluster, "leader_retry", lambda _: server.policy)
        yield server


def test_commits_and_reads_wait(
    node: RestartingServer, io_mode: IOMode, calls: list[events.Call]
) -> None:
    with closing(io_mode.connect(node.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INT CHECK (n > 0))")
        with connection.transaction():
            connection.execute("INSERT INTO stock VALUES ('nut', 3)")
            node.stop()
        node.stop()
        calls.clear()
        assert connection.execute("SELECT * FROM stock").fetchall() == [("nut", 3)]
        assert sum(call.retries for call in calls) >= node.waits == 2


def test_only_a_custom_policy_waits_for_a_first_response(
    node: RestartingServer, io_mode: IOMode
) -> None:
    node.stop()
    with closing(io_mode.connect(node.url)) as connection, pytest.raises(UnreachableError):
        connection.execute("SELECT 1")
    assert node.waits == 0
    with closing(io_mode.connect(node.url, retry=node.policy)) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_a_custom_policy_retries_a_frozen_node() -> None:
    frozen = nodes.cluster(retry=nodes.attempts(2).copy(retry=lambda _: True))
    frozen.nodes.mark_failed(frozen.nodes.seeds[0], timed_out=True)
    assert nodes.Nodes(NodeUnresponsive(), OK).play(send_request(frozen, READ)).status == 200


def test_a_long_outage_ends_waiting_until_a_node_responds() -> None:
    known = nodes.cluster(retry=None)
    nodes.Nodes(OK).play(send_request(known, READ))
    assert known.begin_restart_wait(-60.0)  # an outage that began at least a minute ago
    with pytest.raises(UnreachableError):
        nodes.Nodes(NotSent("refused")).play(send_request(known, READ))
    nodes.Nodes(OK).play(send_request(known, READ))
    assert nodes.Nodes(NotSent("refused"), OK).play(send_request(known, READ)).status == 200


@pytest.mark.parametrize("status", [502, 503])
def test_calls_wait_for_a_node_behind_a_proxy(status: int) -> None:
    proxied, down = nodes.cluster(retry=None), [nodes.Reply(status, b"no backend")] * 2
    with pytest.raises(UnreachableError):  # no node has ever responded
        nodes.Nodes(*down).play(send_request(proxied, READ))
    nodes.Nodes(OK).play(send_request(proxied, READ))
    assert nodes.Nodes(*down, *down, OK).play(send_request(proxied, READ)).status == 200
    assert proxied.begin_restart_wait(-60.0)
    with pytest.raises(UnreachableError):  # the proxy's responses do not renew the wait
        nodes.Nodes(*down).play(send_request(proxied, READ))


def test_waits_for_a_leader_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    retries: list[None] = []
    monkeypatch.setattr("pyrqlite._cluster.failover.record_retry", lambda: retries.append(None))
    leaderless = scripted.FakeCluster({host: scripted.NodeState(contact="never") for host in "abc"})
    with pytest.raises(pyrqlite.NoLeaderError):
        scripted.play(
            leaderless, send_request(scripted.make_cluster(retry=nodes.attempts(4)), READ)
        )
    assert len(retries) == 3


@pytest.mark.parametrize("end", ["rollback", "close"])
def test_health_checks_and_cleanup_do_not_wait(
    node: RestartingServer, io_mode: IOMode, end: str
) -> None:
    with closing(io_mode.connect(node.url)) as holder, closing(io_mode.connect(node.url)) as other:
        holder.lock("report")
        node.stop()
        for health_check in (other.ping, other.admin.ready):
            with pytest.raises(UnreachableError):
                health_check()
        assert check(node.url).errors
        getattr(holder, end)()
        assert node.waits == 0
        assert other.execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.parametrize("autocommit", [True, False])
def test_replica_reads_do_not_wait(
    node: RestartingServer, tmp_path: Path, autocommit: bool
) -> None:
    with Site(node.url, tmp_path) as site:
        running, _ = site.warm(level="none")
        node.stop()
        poll_next(running)
        connection = site.connect(level="none", autocommit=autocommit)
        for _each in range(2):
            assert connection.execute(ROWS).fetchall() == [(1, 0)]
        connection.commit()
        assert node.waits == 0
