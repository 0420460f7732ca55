"""Clients find healthy nodes behind a TCP load balancer that pins each socket to one node."""

import itertools
import ssl
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from pyrqlite._transport.network_errors import connect_error
from pyrqlite._transport.sans_io import HandshakeAborted
from rqlite_embedded import TLS, EmbeddedServer, Options
from tests.cluster.failover.clusters import OPTIONS, USERS
from tests.cluster.failover.partitions import CAN_TELL_NODES_APART, Network
from tests.support.certificates import (
    Files,
    files,  # noqa: F401
)
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.proxy import Wire
from tests.support.rqlited import free_port, running_cluster, wait_until


def test_a_handshake_that_is_cut(io_mode: IOMode, files: Files) -> None:  # noqa: F811
    with (
        EmbeddedServer(None, Options(tls=TLS(files.cert, files.key))) as server,
        Wire(free_port(), int(server.url.rpartition(":")[2])) as balancer,
        closing(io_mode.connect(f"https://{balancer.address}", ca_cert=files.ca)) as connection,
    ):
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.every_case
@pytest.mark.parametrize("error", [ConnectionResetError, ssl.SSLEOFError, ssl.SSLZeroReturnError])
def test_errors_that_mean_an_aborted_handshake(error: type[OSError]) -> None:
    assert isinstance(connect_error(error()), HandshakeAborted)


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.skipif(not CAN_TELL_NODES_APART, reason="there is no /proc")
def test_sockets_to_a_node_that_is_cut_off(rqlited_binary: Path, tmp_path: Path) -> None:
    with (
        Network() as net,
        running_cluster(rqlited_binary, tmp_path, 3, OPTIONS, advertise=net.add) as cluster,
        ExitStack() as stack,
    ):
        old, others = cluster.leader(), cluster.followers()
        clients = []
        for user, io_mode in itertools.product(USERS, (SYNC, ASYNCIO)):
            balancer = stack.enter_context(Wire(old.http_port))
            url = f"http://{user.username}:secret@{balancer.address}?discovery=false"
            connection = stack.enter_context(closing(io_mode.connect(url, autocommit=True)))
            connection.execute("CREATE TABLE IF NOT EXISTS star (mass)")
            clients.append((balancer, connection))
        net.isolate(old)
        wait_until(lambda: not old.status("store")["leader"]["addr"], what="it knows no leader")
        wait_until(
            lambda: any(node.status("store.raft")["state"] == "Leader" for node in others),
            what="a new leader",
        )
        for count, (balancer, connection) in enumerate(clients, 1):
            # The first new sockets, including the leader probe's, reach the same node.
            balancer.ports = tuple(node.http_port for node in (old, old, old, *others))
            connection.execute("INSERT INTO star VALUES (1)")
            assert connection.execute("SELECT count(*) FROM star").fetchall() == [(count,)]
