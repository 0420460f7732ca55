"""A node that leads an empty cluster gets no writes, and a new database's first write succeeds."""

import json
import socket
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite._database.delivery import wiped_node
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from rqlite_embedded import EmbeddedServer
from tests.support.io_modes import IOMode
from tests.support.plain_http import send_once
from tests.support.proxy import READ, TABLE, Message, Proxy, Reply, forward
from tests.support.rqlited import free_port
from tests.support.servers import RunningServer, reset_server

pytestmark = pytest.mark.main

CREATE = "CREATE TABLE IF NOT EXISTS orders (item TEXT)"
ConnectAt = Callable[..., pyrqlite.Connection]


def tables_at(url: str) -> list[str]:
    response = send_once(url, "POST", "/db/query", b'["SELECT name FROM sqlite_master"]')
    return [name for [name] in json.loads(response.body)["results"][0].get("values", [])]


def surveys(proxy: Proxy) -> int:
    return sum(message.body == wiped_node._QUERY for message in proxy.seen)


@pytest.fixture
def full() -> Iterator[str]:
    """The URL of another cluster, which has data."""
    with EmbeddedServer() as other:
        with closing(pyrqlite.connect(other.url, autocommit=True)) as connection:
            connection.execute(CREATE)
        yield other.url


@pytest.fixture
def connect(io_mode: IOMode) -> Iterator[ConnectAt]:
    """Connect to several URLs, of which the first is known as the leader."""
    with ExitStack() as stack:

        def connect_at(*urls: str, **options: Any) -> pyrqlite.Connection:
            url = "http://" + ",".join(url.removeprefix("http://") for url in urls)
            connection = io_mode.connect(url, **{"autocommit": True, **options})
            nodes = connection._session.cluster.nodes
            nodes.set_leader(nodes.seeds[0])
            return stack.enter_context(closing(connection))

        yield connect_at


def in_transaction(connection: pyrqlite.Connection) -> None:
    connection.execute("BEGIN")
    connection.execute(CREATE)
    connection.execute("COMMIT")


WRITES: dict[str, Callable[[pyrqlite.Connection], object]] = {
    "statement": lambda connection: connection.execute(CREATE),
    "script": lambda connection: connection.executescript(f"{CREATE}; DELETE FROM orders;"),
    "transaction": in_transaction,
    "lock": lambda connection: (connection.execute("BEGIN IMMEDIATE"), connection.execute(CREATE)),
}


class TestWipedLeader:
    @pytest.mark.parametrize("options", [{}, {"exactly_once": False}, {"deadline": 60}], ids=str)
    @pytest.mark.parametrize("write", WRITES)
    def test_is_not_written_to(
        self, server: RunningServer, full: str, connect: ConnectAt, write: str, options: Any
    ) -> None:
        connection = connect(server.url, full, **options)

        with pytest.raises(pyrqlite.OperationalError, match=f"a node at {full} has it"):
            WRITES[write](connection)
        assert tables_at(server.url) == []

    def test_next_call_searches_again(
        self, server: RunningServer, full: str, connect: ConnectAt
    ) -> None:
        connection = connect(server.url, full)

        with pytest.raises(pyrqlite.OperationalError, match="lost its data"):
            connection.execute(CREATE)
        assert connection._session.cluster.nodes.leader is None

    def test_behind_one_host_name(
        self, server: RunningServer, full: str, connect: ConnectAt, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        resolve = socket.getaddrinfo

        def resolve_name(host: str, port: int, *rest: Any, **options: Any) -> list[Any]:
            if host != "db.test":
                return resolve(host, port, *rest, **options)
            ports = [int(url.rpartition(":")[2]) for url in (server.url, full)]
            return [resolve("127.0.0.1", each, *rest, **options)[0] for each in ports]

        monkeypatch.setattr(socket, "getaddrinfo", resolve_name)
        with pytest.raises(pyrqlite.OperationalError, match=r"db.test:4001 \(127.0.0.1\) has it"):
            connect("db.test:4001").execute(CREATE)
        assert tables_at(server.url) == []

    def test_may_be_restored(
        self, server: RunningServer, full: str, connect: ConnectAt, tmp_path: Path
    ) -> None:
        with closing(sqlite3.connect(tmp_path / "plain.db")) as plain:
            plain.execute(CREATE)

        connection = connect(server.url, full, discovery=False)
        connection.admin.load(tmp_path / "plain.db")
        assert connection.execute("INSERT INTO orders VALUES ('tea')").rowcount == 1


class TestNewDatabase:
    def test_other_nodes_refuse_or_are_silent(
        self, server: RunningServer, connect: ConnectAt, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(wiped_node, "_WAIT_SECONDS", 0.1)
        with socket.create_server(("127.0.0.1", 0)) as silent:
            others = [f"127.0.0.1:{port}" for port in (silent.getsockname()[1], free_port())]
            connect(server.url, *others).execute(CREATE)
        assert "orders" in tables_at(server.url)

    def test_follower_lags_behind_a_restore(
        self, server: RunningServer, full: str, connect: ConnectAt
    ) -> None:
        with Proxy(full) as follower, Proxy(server.url) as leader:

            def by_level(proxy: Proxy, message: Message) -> Reply:
                return forward(proxy if "level=none" in message.target else leader, message)

            follower.script(READ, by_level, by_level)
            connect(server.url, follower.url).execute(CREATE)
            assert surveys(follower) == 2

    def test_another_process_creates_the_table_meanwhile(
        self, server: RunningServer, connect: ConnectAt
    ) -> None:
        def create_first(proxy: Proxy, message: Message) -> Reply:
            send_once(server.url, "POST", "/db/execute", json.dumps([create(VERSIONS)]).encode())
            return forward(proxy, message)

        with Proxy(server.url, {READ: [create_first]}) as follower:
            connect(server.url, follower.url).execute(CREATE)
            assert surveys(follower) == 2

    def test_call_with_a_deadline_does_not_wait_for_another_threads_survey(
        self, server: RunningServer, connect: ConnectAt, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        connection = connect(server.url, f"127.0.0.1:{free_port()}", deadline=60)
        monkeypatch.delattr(connection._session.database, "survey")
        connection.execute(CREATE)

    def test_foreign_restore_beside_a_retired_node(
        self, server: RunningServer, connect: ConnectAt
    ) -> None:
        connection = connect(server.url, f"127.0.0.1:{free_port()}")
        connection.execute(CREATE)

        reset_server(server.url)
        connection.execute("CREATE TABLE customers (name TEXT)")
        assert "customers" in tables_at(server.url)

    def test_threads_write_to_one_node_under_two_names(self, server: RunningServer) -> None:
        url = f"{server.url},localhost:{server.url.rpartition(':')[2]}"

        def write(number: int) -> None:
            with closing(pyrqlite.connect(url, autocommit=True)) as connection:
                connection.execute(f"CREATE TABLE t{number} (a)")

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(write, range(8)))

    def test_no_transaction_begins_by_reading(
        self, server: RunningServer, connect: ConnectAt
    ) -> None:
        with Proxy(server.url) as leader:
            connect(leader.url, server.url).execute(CREATE)

        creations = [message for message in leader.seen if message.step == TABLE]
        kinds = [("transaction" in each.target, json.loads(each.body)[0][:6]) for each in creations]
        assert kinds == [(True, "DELETE"), (False, "CREATE")]


class TestCost:
    def test_single_node(self, server: RunningServer, connect: ConnectAt) -> None:
        with Proxy(server.url) as node:
            connect(node.url).execute(CREATE)
        assert (node.count(TABLE), surveys(node)) == (1, 0)

    def test_database_with_data(self, full: str, connect: ConnectAt) -> None:
        with Proxy(full) as leader, Proxy(full) as follower:
            connect(leader.url, follower.url).execute("INSERT INTO orders VALUES ('tea')")
        assert (leader.count(TABLE), surveys(leader), surveys(follower)) == (1, 0, 0)
