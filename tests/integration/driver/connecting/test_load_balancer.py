"""The setup from the load balancer guide, tested with a real HAProxy."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite.admin import verify
from tests.support.certificates import Files, tls_options
from tests.support.reverse_proxies import needs_haproxy, running_haproxy
from tests.support.rqlited import NodeOptions, free_port, running_cluster
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_haproxy]


@pytest.mark.parametrize("has_tls", [False, True])
def test_transactions_go_on_after_the_leader_is_killed(
    rqlited_binary: Path, tmp_path: Path, files: Files, has_tls: bool
) -> None:
    options = tls_options(files, verify_client=False) if has_tls else NodeOptions(foreign_keys=True)
    options = replace(options, raft_timeout="1s")
    unreachable = {n: ("-http-adv-addr", f"127.0.0.1:{free_port()}") for n in range(3)}
    ca_cert = files.ca if has_tls else None
    with (
        running_cluster(rqlited_binary, tmp_path, 3, options, per_node=unreachable) as cluster,
        running_haproxy(cluster.nodes, tmp_path) as url,
        closing(pyrqlite.connect(url, ca_cert=ca_cert, exactly_once=True)) as connection,
    ):
        report = verify(url, ca_cert=ca_cert)
        assert not report.equal
        assert "Behind a load balancer" in str(report)
        connection.executescript("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)")
        for number in range(12):
            if number == 6:
                cluster.leader().kill()
            with connection:
                assert connection.execute("SELECT n FROM counter").fetchall() == [(number,)]
                connection.execute("UPDATE counter SET n = n + 1")


def test_verify_uses_the_advertised_addresses(
    cluster_factory: ClusterFactory, tmp_path: Path
) -> None:
    with running_haproxy(cluster_factory().nodes, tmp_path) as url:
        assert "All nodes hold the same data (3 nodes" in str(verify(url))
        with pytest.raises(pyrqlite.OperationalError, match="list every node in the URL"):
            verify(url, discovery=False)


def test_verify_if_all_advertise_the_load_balancer(
    cluster_factory: ClusterFactory, tmp_path: Path
) -> None:
    port = free_port()
    options = NodeOptions(raft_timeout="1s", extra=("-http-adv-addr", f"127.0.0.1:{port}"))
    nodes = cluster_factory(3, options).nodes
    with running_haproxy(nodes, tmp_path, port) as url:
        report = verify(url)
        assert not report.equal
        assert "other nodes have the same address" in str(report)
        addresses = ",".join(node.http_address for node in nodes)
        assert "All nodes hold the same data (3 nodes" in str(
            verify(f"http://{addresses}?discovery=false")
        )
