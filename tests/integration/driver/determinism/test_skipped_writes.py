"""While the versions differ, writes are refused if a running node has skipped some, and only then.

The embedded server is the leader. A proxy stands for a follower with another version.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError
from pyrqlite._cluster.discovery import nodes_in
from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite._database.delivery import server_versions
from pyrqlite._database.system_tables.version_table import COUNT_MODULUS
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.proxy import READ, Message, Proxy, Reply, forward
from tests.support.servers import Server, reset_server

pytestmark = pytest.mark.main

INSERT = "INSERT INTO note VALUES (1)"
STORED = "SELECT n FROM _pyrqlite_versions WHERE name = '_pyrqlite_count'"


class Cluster:
    """Two nodes, and a connection to them."""

    def __init__(self, connection: Connection, clock: FakeClock) -> None:
        self.connection = connection
        self.clock = clock
        self.version = "v10.2.7"
        self.results: list[object] | None = None  # the follower's answer; None if it is up to date
        self.is_running = True

    def nodes_in(self, outcome: object) -> Mapping[str, NodeInfo]:
        other = NodeInfo("other", "", None, True, False, True, self.version)
        return {**(nodes_in(outcome) or {}), "other": other}

    def answer(self, proxy: Proxy, message: Message) -> Reply:
        proxy.script(READ, self.answer)
        if not self.is_running:
            return Reply()
        if self.results is None:
            return forward(proxy, message)

        body = json.dumps({"results": self.results}).encode()
        return Reply(b"HTTP/1.1 200 -\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body), True)

    def stored(self) -> int:
        """Return the leader's copy of the write count."""
        [(value,)] = self.connection.execute(STORED)
        return int(value)

    def follower_has(self, value: int | None) -> None:
        self.results = [{"columns": ["n"], "types": ["integer"], "values": [[value]]}]

    def write_later(self, seconds: float = 5) -> None:
        self.clock.advance(seconds)
        self.connection.execute(INSERT)


@pytest.fixture
def cluster(
    embedded_server: Server, fake_clock: FakeClock, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster]:
    reset_server(embedded_server.url)
    with Proxy(embedded_server.url) as follower:
        urls = f"{embedded_server.url},{follower.url.removeprefix('http://')}"
        with closing(pyrqlite.connect(urls, autocommit=True)) as connection:
            made = Cluster(connection, fake_clock)
            follower.script(READ, made.answer)
            monkeypatch.setattr(server_versions, "nodes_in", made.nodes_in)
            connection.execute("CREATE TABLE note (n)")
            made.write_later()
            made.write_later()
            yield made


def test_writes_stop_until_the_node_stops(cluster: Cluster) -> None:
    connection = cluster.connection
    cluster.follower_has(cluster.stored() - 1)

    with pytest.raises(OperationalError, match=r"node http://127\S+ has skipped writes") as raised:
        cluster.write_later()
    assert str(connection.options.nodes()[1]) in str(raised.value)

    with pytest.raises(OperationalError, match="skipped"):
        cluster.write_later(1)
    with pytest.raises(OperationalError, match="skipped"):
        connection.execute(INSERT, queue=True)
    with pytest.raises(OperationalError, match="skipped"):
        connection.executescript("CREATE TABLE other (n)")
    with pytest.raises(OperationalError, match="skipped"), connection.transaction():
        connection.execute(INSERT)
    assert connection.execute("SELECT count(*) FROM note").fetchall() == [(2,)]

    cluster.is_running = False
    cluster.write_later(1)


def test_lag_and_restarts_cause_no_refusal(cluster: Cluster) -> None:
    cluster.follower_has(cluster.stored())
    for _ in range(3):
        cluster.write_later()

    cluster.follower_has(None)
    cluster.write_later()
    cluster.results = []
    cluster.write_later()
    cluster.results = [{"error": "no such table: _pyrqlite_versions"}]
    cluster.write_later()

    assert cluster.connection.execute("SELECT count(*) FROM note").fetchall() == [(8,)]


def test_copy_that_is_applied_twice_causes_no_refusal(
    cluster: Cluster, embedded_server: Server
) -> None:
    sent = count_requests(cluster.connection)
    cluster.write_later()
    [copy] = [
        each.body for each in sent.requests if b"VALUES ('_pyrqlite_count'" in (each.body or b"")
    ]
    first = cluster.stored()
    cluster.follower_has(first)

    post(embedded_server.url, "/db/execute", json.loads(copy or b""))
    assert cluster.stored() % COUNT_MODULUS == first % COUNT_MODULUS + 1
    assert max(first, cluster.stored()) < 0
    cluster.write_later()


def test_cost_of_the_comparison(cluster: Cluster) -> None:
    def requests_of_a_write(seconds: float) -> int:
        before = len(sent.requests)
        cluster.write_later(seconds)
        return sum(b"_pyrqlite_count" in (each.body or b"") for each in sent.requests[before:])

    sent = count_requests(cluster.connection)
    assert [requests_of_a_write(seconds) for seconds in (0, 4, 1)] == [0, 0, 3]

    cluster.version = "v10.11.2"
    assert requests_of_a_write(5) == 0
