"""With default options, the failure of one node fails no write, however the URL names the cluster.

A sync and an asyncio writer for each route meet the same fault together. The "listed" node is the
follower that comes first in the URL and in DNS.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest

import pyrqlite
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.reverse_proxies import HAPROXY, NGINX, needs_haproxy
from tests.support.rqlited import RqlitedNode, wait_until
from tests.support.secured import DIRECT_ROUTES, HAPROXY_ROUTES, SecuredCluster
from tests.support.writers import Writer, create_table, wait_for_progress

needs_nginx = pytest.mark.skipif(NGINX is None, reason="nginx is not installed")
ALL_ROUTES = (*DIRECT_ROUTES, *HAPROXY_ROUTES, "nginx")
ROUTES = [pytest.param(ALL_ROUTES, id="all-routes", marks=[needs_haproxy, needs_nginx])]
if HAPROXY is None or NGINX is None:
    available = list(DIRECT_ROUTES)
    if HAPROXY is not None:
        available += HAPROXY_ROUTES
    if NGINX is not None:
        available.append("nginx")
    ROUTES.append(pytest.param(available, id="available-routes"))

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.parametrize("routes", ROUTES)]
MAX_REQUESTS_PER_WRITE = 3


@contextmanager
def writing(
    cluster: SecuredCluster,
    routes: Sequence[str],
    before_start: Callable[[], None] = lambda: None,
) -> Iterator[list[Writer]]:
    """Run writers during the block. Afterwards, they must make progress and have lost nothing."""
    hosts = [node.host for node in cluster.followers_first()]
    clients = {
        f"{route}-{io_mode.name}": (cluster.url(route), io_mode)
        for route in routes
        for io_mode in (SYNC, ASYNCIO)
    }

    with ExitStack() as stack:
        connection = stack.enter_context(closing(pyrqlite.connect(cluster.url(), autocommit=True)))
        for table in clients:
            create_table(connection, table)

        before_start()
        writers = [
            stack.enter_context(Writer(url, table, cluster.directory, io_mode, hosts))
            for table, (url, io_mode) in clients.items()
        ]
        yield writers

        wait_for_progress(writers)
        for writer in writers:
            writer.stop_and_check(connection)


def warm_up(cluster: SecuredCluster, writers: Sequence[Writer]) -> None:
    """Wait until discovery is over: writes are cheap, and a follower's URL has led to the leader."""

    def has_settled(writer: Writer) -> bool:
        recent = writer.writes()[-4:]
        if writer.table.startswith("follower") and cluster.leader().url not in recent[-1]:
            return False
        return sum(map(len, recent)) <= MAX_REQUESTS_PER_WRITE * len(recent)

    wait_for_progress(writers, 8)
    for writer in writers:
        wait_until(partial(has_settled, writer), what=f"{writer.table} has found the leader")


@pytest.mark.parametrize("fault", [RqlitedNode.kill, RqlitedNode.suspend])
def test_leader_fails(
    cluster: SecuredCluster, routes: Sequence[str], fault: Callable[[RqlitedNode], None]
) -> None:
    with writing(cluster, routes) as writers:
        warm_up(cluster, writers)
        fault(cluster.leader())
        wait_for_progress(writers)

        # A resumed leader still has requests that their senders have since repeated elsewhere.
        cluster.revive()


def test_listed_node_is_killed(cluster: SecuredCluster, routes: Sequence[str]) -> None:
    listed = cluster.followers_first()[0]
    with writing(cluster, routes) as writers:
        warm_up(cluster, writers)
        listed.kill()


def test_rolling_restart(cluster: SecuredCluster, routes: Sequence[str]) -> None:
    with writing(cluster, routes) as writers:
        warm_up(cluster, writers)
        for node in cluster.followers_first():
            cluster.restart_node(node)
            wait_for_progress(writers, 2)


def test_start_while_listed_node_is_frozen(cluster: SecuredCluster, routes: Sequence[str]) -> None:
    # A new process that knows only the frozen node cannot find the others.
    routes = [route for route in routes if route != "follower"]
    listed = cluster.followers_first()[0]
    with writing(cluster, routes, before_start=listed.suspend) as writers:
        wait_for_progress(writers)
