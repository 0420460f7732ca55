"""When a DNS name moves to another cluster, the driver follows it without mixing the clusters."""

import asyncio
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import aio
from pyrqlite._cluster.discovery import find_leader
from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.sans_io import Request, Response, ResponseLost
from pyrqlite.node import Node
from rqlite_embedded import EmbeddedServer
from tests.support.fake_cluster import FakeCluster, NodeState, make_cluster, play
from tests.support.io_modes import IOMode
from tests.support.rqlited import NodeOptions, User
from tests.support.servers import ClusterFactory

URL = "http://db.test:4001"
INSERT = "INSERT INTO sale(n) VALUES (?)"


class Dns:
    """A fake resolver and clock. It also resolves ports, so that all nodes can share a machine."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.is_responding = threading.Event()
        self.is_responding.set()
        self._ports: list[int] = []
        self._skipped = 0.0
        self._real, clock = socket.getaddrinfo, time.monotonic
        patch.setattr(socket, "getaddrinfo", self._resolve)
        patch.setattr(time, "monotonic", lambda: clock() + self._skipped)
        patch.setattr("pyrqlite._runtime.cache_clock.now", time.monotonic)

    def _resolve(self, host: str, port: int, *rest: Any, **options: Any) -> list[Any]:
        if host != "db.test":
            return self._real(host, port, *rest, **options)
        self.is_responding.wait()
        if not self._ports:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [
            self._real("127.0.0.1", node_port, *rest, **options)[0] for node_port in self._ports
        ]

    def point_to(self, *urls: str, after: float = 60) -> None:
        self._ports = [int(url.rstrip("/").rpartition(":")[2]) for url in urls]
        self._skipped += after


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[Dns]:
    made = Dns(monkeypatch)
    yield made
    made.is_responding.set()
    for thread in threading.enumerate():
        if thread.name == "pyrqlite lookup":
            thread.join()


def run(url: str, sql: str, **options: Any) -> list[Any]:
    with closing(pyrqlite.connect(url, autocommit=True, **options)) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else []


def create(url: str, **options: Any) -> str:
    run(url, "CREATE TABLE sale(id INTEGER PRIMARY KEY, n)", **options)
    return url


def sales(url: str, **options: Any) -> list[int]:
    return run(url, "SELECT n FROM sale ORDER BY n", **options)


@pytest.fixture
def blue_url(dns: Dns) -> Iterator[str]:
    with EmbeddedServer() as server:
        dns.point_to(server.url)
        yield create(server.url)


@pytest.fixture
def green_url() -> Iterator[str]:
    with EmbeddedServer() as server:
        yield create(server.url)


def test_an_open_connection_follows_the_name_and_sees_the_new_schema(
    dns: Dns, blue_url: str, green_url: str
) -> None:
    run(green_url, "ALTER TABLE sale ADD note DEFAULT 'green'")
    with closing(pyrqlite.connect(URL, exactly_once=True)) as connection:
        for n in range(3):
            connection.execute(INSERT, [n])
            connection.commit()
        dns.point_to(green_url)
        row = connection.execute(f"{INSERT} RETURNING *", [9]).fetchone()
        connection.commit()
    assert (row and tuple(row), sales(blue_url), sales(green_url)) == (
        (1, 9, "green"),
        [0, 1, 2],
        [9],
    )


def test_an_asyncio_connection_follows_the_name(dns: Dns, blue_url: str, green_url: str) -> None:
    async def main() -> None:
        connection = await aio.connect(URL, autocommit=True)
        await connection.execute(INSERT, [1])
        dns.point_to(green_url)
        await asyncio.gather(*(connection.execute(INSERT, [2]) for _ in range(3)))
        await connection.close()

    asyncio.run(main())
    assert (sales(blue_url), sales(green_url)) == ([1], [2, 2, 2])


@pytest.mark.parametrize("then", ["COMMIT", "SELECT * FROM sale"])
def test_an_open_transaction_gets_a_conflict(
    dns: Dns, blue_url: str, green_url: str, then: str
) -> None:
    with closing(pyrqlite.connect(URL)) as connection:
        connection.execute(INSERT, [1])
        dns.point_to(green_url)
        with pytest.raises(pyrqlite.SerializationError, match="moved"):
            connection.execute(then)
        connection.rollback()
        connection.execute(INSERT, [2])
        connection.commit()
    assert (sales(blue_url), sales(green_url)) == ([], [2])


def test_a_reader_continues_without_a_rollback(dns: Dns, blue_url: str, green_url: str) -> None:
    run(green_url, "INSERT INTO sale(n) VALUES (7)")
    with closing(pyrqlite.connect(URL)) as connection:
        assert not connection.execute("SELECT n FROM sale").fetchall()
        dns.point_to(green_url)
        with pytest.raises(pyrqlite.SerializationError, match="moved"):
            connection.execute("SELECT n FROM sale")
        assert connection.execute("SELECT n FROM sale").fetchall() == [(7,)]


def test_a_lost_write_is_not_resent_to_the_new_cluster(
    dns: Dns, blue_url: str, green_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, writes = BlockingTransport.send, []

    def send(transport: BlockingTransport, node: Node, request: Request) -> Response:
        response = real(transport, node, request)
        if b"4242424242]" in (request.body or b""):
            writes.append(request)
            dns.point_to(green_url)
            run(URL, "SELECT 1", exactly_once=True)  # as another thread would
            raise ResponseLost("cut")
        return response

    with closing(pyrqlite.connect(URL, autocommit=True, exactly_once=True)) as connection:
        connection.execute(INSERT, [1])
        monkeypatch.setattr(BlockingTransport, "send", send)
        with pytest.raises(pyrqlite.OutcomeUnknownError):
            connection.execute(INSERT, [4242424242])
        monkeypatch.setattr(BlockingTransport, "send", real)
    assert (len(writes), sales(blue_url), sales(green_url)) == (1, [1, 4242424242], [])


@pytest.mark.parametrize("hangs", [False, True])
def test_a_connected_process_survives_a_dns_outage(dns: Dns, blue_url: str, hangs: bool) -> None:
    run(URL, "INSERT INTO sale(n) VALUES (1)")
    if hangs:
        dns.is_responding.clear()
    dns.point_to()  # also expires the pooled sockets
    assert sales(URL, deadline=4) == [1]


@pytest.mark.parametrize("limit", ["deadline", "connect_timeout"])
def test_a_hanging_resolver_times_out(dns: Dns, limit: str) -> None:
    options: dict[str, Any] = {limit: 0.05}

    async def main() -> None:
        connection = await aio.connect(URL, **options)
        with pytest.raises(pyrqlite.OperationalError, match="resolver"):
            await connection.execute("SELECT 1")
        await connection.close()

    dns.is_responding.clear()
    with pytest.raises(pyrqlite.OperationalError, match="resolver"):
        run(URL, "SELECT 1", **options)
    asyncio.run(main())


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.parametrize("may_see_status", [True, False])
def test_two_real_clusters(dns: Dns, cluster_factory: ClusterFactory, may_see_status: bool) -> None:
    users = (User("admin", "a", ("all",)), User("app", "b", ("query", "execute")))
    options = NodeOptions(
        users=users, foreign_keys=may_see_status, raft_timeout="1s", extra=("-join-as", "admin")
    )
    old, new = cluster_factory(3, options), cluster_factory(3, options)
    admin: dict[str, Any] = {"user": "admin", "password": "a"}
    login: dict[str, Any] = admin if may_see_status else {"user": "app", "password": "b"}
    for cluster in (old, new):
        create(cluster.leader().url, **admin)
    first, second = old.followers()
    dns.point_to(first.url)
    with closing(pyrqlite.connect(URL, **login)) as connection:
        # The name rotates in the middle of transactions. Meanwhile the driver discovers the nodes.
        for urls in ([second.url], old.urls, [old.leader().url], [first.url]):
            connection.execute(INSERT, [1])
            dns.point_to(*urls)
            connection.commit()
        connection.execute(INSERT, [2])
        first.kill()
        dns.point_to(second.url, after=20)
        connection.commit()

        connection.execute(INSERT, [3])
        dns.point_to(new.followers()[0].url)
        with pytest.raises(pyrqlite.SerializationError, match="moved"):
            connection.commit()
        for _ in range(2):
            connection.execute(INSERT, [4])
            connection.commit()
            dns.point_to(*new.urls)
    assert sales(old.leader().url, **admin) == [1, 1, 1, 1, 2]
    assert sales(new.leader().url, **admin) == [4, 4]


@pytest.mark.cluster
@pytest.mark.slow
def test_a_name_moves_after_its_only_known_node_is_gone(
    dns: Dns, cluster_factory: ClusterFactory, green_url: str
) -> None:
    cluster = cluster_factory(3, NodeOptions(raft_timeout="1s"))
    create(cluster.leader().url)
    first, second = cluster.followers()
    dns.point_to(first.url)
    with closing(pyrqlite.connect(URL, discovery=False)) as connection:
        connection.execute(INSERT, [1])
        first.kill()
        dns.point_to(second.url, after=0)
        connection.commit()
        connection.execute(INSERT, [2])
        assert sales(second.url) == [1]
        cluster.stop()
        dns.point_to(green_url, after=0)
        with pytest.raises(pyrqlite.SerializationError, match="moved"):
            connection.commit()
        connection.execute(INSERT, [3])
        connection.commit()
    assert sales(green_url) == [3]


@pytest.mark.cluster
def test_the_new_cluster_has_another_password(dns: Dns, cluster_factory: ClusterFactory) -> None:
    old, new = (
        cluster_factory(1, NodeOptions(users=(User("admin", password, ("all",)),))).leader().url
        for password in ("old", "new")
    )
    create(old, user="admin", password="old")
    create(new, user="admin", password="new")
    secret = ["old"]
    dns.point_to(old)
    with closing(
        pyrqlite.connect(URL, autocommit=True, user="admin", password=lambda: secret[0])
    ) as connection:
        connection.execute(INSERT, [1])
        dns.point_to(new)
        with pytest.raises(pyrqlite.AccessDeniedError):
            connection.execute(INSERT, [2])
        secret[0] = "new"
        connection.execute(INSERT, [3])
    assert sales(old, user="admin", password="old") == [1]
    assert sales(new, user="admin", password="new") == [3]


def test_a_frozen_first_address_does_not_hide_the_others(
    dns: Dns, blue_url: str, io_mode: IOMode
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        dns.point_to(f"http://127.0.0.1:{frozen.getsockname()[1]}", blue_url)
        with closing(io_mode.connect(URL, autocommit=True)) as connection:
            connection.execute(INSERT, [1])
            dns.point_to(f"http://127.0.0.1:{frozen.getsockname()[1]}", blue_url)
            connection.execute(INSERT, [2])

    assert sales(blue_url) == [1, 2]


def test_search_pins_only_the_nodes_that_have_a_name(dns: Dns) -> None:
    dns.point_to("http://127.0.0.1:4003")
    cluster = make_cluster("db.test,127.0.0.1")
    network = FakeCluster({"db.test": NodeState(), "127.0.0.1": NodeState(leads=True)})

    _, nodes = play(network, cluster.names.pinned(find_leader(cluster)))

    addresses = [send.request.addresses for send in nodes.looks[-1].sends]
    assert addresses == [(("127.0.0.1", 4003),), None]
