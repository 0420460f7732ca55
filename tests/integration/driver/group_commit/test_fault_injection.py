"""Concurrent writers with failing statements, lost responses and a killed leader."""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._database import group_commit
from pyrqlite._transport.sans_io import Request, RequestKind, Response, ResponseLost, Transport
from pyrqlite.node import Node
from tests.integration.driver.group_commit.failures import (
    CONTENTS,
    FAILURES,
    SCHEMA,
    SUCCESSES,
    oracle,
    outcome,
)
from tests.support.fault_clients import Clients, Operation
from tests.support.io_modes import IOMode, replace_transport
from tests.support.node_contents import differing_tables, replay, rows, wait_for_replication
from tests.support.rqlited import NodeOptions, RqlitedCluster, running_cluster
from tests.support.servers import reset_server

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

WRITERS = 32


@pytest.fixture(scope="module", params=[False, True], ids=["without -fk", "with -fk"])
def has_keys(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture(scope="module")
def nodes(
    has_keys: bool, rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RqlitedCluster]:
    # With a shorter timeout, the load from these tests would cause elections.
    options = NodeOptions(foreign_keys=has_keys, raft_timeout="1s")
    with running_cluster(rqlited_binary, tmp_path_factory.mktemp("groups"), 3, options) as cluster:
        yield cluster


@pytest.fixture
def cluster(nodes: RqlitedCluster) -> RqlitedCluster:
    nodes.revive()
    reset_server(nodes.leader().url)
    return nodes


@pytest.fixture
def sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A list that collects the size of each group."""
    found, request = list[int](), group_commit.Group.request

    def counted(group: group_commit.Group, watch: Any) -> Request:
        found.append(len(group.members))
        return request(group, watch)

    monkeypatch.setattr(group_commit.Group, "request", counted)
    return found


def connections(
    stack: ExitStack, cluster: RqlitedCluster, io_mode: IOMode, **options: Any
) -> list[Connection]:
    url = "http://" + ",".join(cluster.hosts)
    options = {"autocommit": True, **options}
    return [stack.enter_context(closing(io_mode.connect(url, **options))) for _ in range(WRITERS)]


def check_nodes(
    cluster: RqlitedCluster, check: Callable[[Callable[[str], list[Any]]], None]
) -> None:
    """Check the data of each node, now and after all have replayed their logs."""
    for prepare in (wait_for_replication, replay):
        prepare(cluster)
        assert not differing_tables(cluster)
        for node in cluster.nodes:
            check(lambda sql, node=node: rows(node, sql))  # type: ignore[misc]
        # All nodes applied the same statements, so checking the leader for an open transaction is enough.
        [result] = cluster.leader().send("POST", "/db/execute", b'["ROLLBACK"]').json["results"]
        assert "no transaction is active" in result["error"]


def test_each_outcome_matches_sqlite(
    cluster: RqlitedCluster, io_mode: IOMode, has_keys: bool, sizes: list[int]
) -> None:
    def work(number: int, connection: Connection) -> list[tuple[str, str, Any]]:
        dice, outcomes = random.Random(number), []
        if number % 4 == 0:
            connection.execute("PRAGMA foreign_keys = OFF")
        for step in range(12):
            sql, name = dice.choice([*FAILURES, *SUCCESSES]), f"{number} {step}"
            outcomes.append((sql, name, outcome(connection, sql, name)))
        while True:  # all compete for one row
            try:
                with connection.transaction():
                    [(n,)] = connection.execute("SELECT n FROM total").fetchall()
                    connection.execute("UPDATE total SET n = ?", [n + 1])
                return outcomes
            except SerializationError:
                continue

    with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as pool:
        writers = connections(stack, cluster, io_mode)
        writers[1].executescript(f"{SCHEMA}; CREATE TABLE total (n); INSERT INTO total VALUES (0)")
        histories = list(pool.map(work, range(WRITERS), writers))
    with closing(oracle(has_keys=has_keys)) as plain:
        # No outcome depends on the order of the writers, except for the rowids.
        for number, history in enumerate(histories):
            plain.execute(f"PRAGMA foreign_keys = {has_keys and number % 4 != 0}")
            for sql, name, outcomes in history:
                expected = outcome(plain, sql, name)
                assert outcomes == expected or (
                    outcomes[0] == expected[0] and isinstance(outcomes[1], int)
                )
        contents = [plain.execute(sql).fetchall() for sql in CONTENTS]

    def check(ask: Callable[[str], list[Any]]) -> None:
        assert list(map(ask, CONTENTS)) == contents
        assert ask("SELECT n FROM total") == [(WRITERS,)]
        names = dict(ask("SELECT id, rtrim(name, '+') FROM t"))
        for history in histories:
            for sql, name, (_, rowid) in history:
                assert "INTO t" not in sql or not isinstance(rowid, int) or names[rowid] == name

    check_nodes(cluster, check)
    assert max(sizes) > 4


class Lossy:
    """A transport that drops some responses to writes."""

    def __init__(self, transport: Transport) -> None:
        self._transport, self._dice = transport, random.Random(1)
        self.close = transport.close

    def send(self, node: Node, request: Request) -> Response:
        response = self._transport.send(node, request)
        is_write = request.kind is RequestKind.WRITE and b"written" in (request.body or b"")
        if is_write and self._dice.random() < 0.15:
            raise ResponseLost("the connection was reset")
        return response


@pytest.mark.parametrize("exactly_once", [True, False], ids=["exactly once", "at most once"])
def test_each_acknowledged_write_is_stored_once(
    cluster: RqlitedCluster, io_mode: IOMode, exactly_once: bool, sizes: list[int]
) -> None:
    def write(connection: Connection, operation: Operation) -> None:
        connection.execute("INSERT INTO written VALUES (?, ?)", operation)
        connection.commit()

    with ExitStack() as stack:
        writers = connections(stack, cluster, io_mode, exactly_once=exactly_once)
        writers[0].execute("CREATE TABLE written (client, number)")
        replace_transport(writers[0], Lossy)
        for connection in writers[::4]:
            connection.autocommit = False

        clients = Clients(writers.pop, write, WRITERS)
        with clients.working():
            clients.wait(5)
            leader = cluster.leader()
            leader.kill()
            clients.wait(5)
            clients.inject_fault(leader.restart, then=0)
    cluster.wait_ready()

    def check(ask: Callable[[str], list[Any]]) -> None:
        counts = Counter(ask("SELECT client, number FROM written"))
        assert set(counts.values()) == {1}
        assert counts.keys() - clients.tally.ambiguous == clients.tally.acknowledged

    check_nodes(cluster, check)
    assert bool(clients.tally.ambiguous) is not exactly_once
    assert max(sizes) > 4
