"""A failing call applies each of its earlier rows once, whichever of its requests meets a fault."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from tests.support.proxy import (
    APPLY,
    Act,
    Message,
    Proxy,
    Reply,
    drop_request,
    drop_response,
    duplicate,
    forward,
    wrap_action,
)
from tests.support.rqlited import RqlitedCluster
from tests.support.servers import ClusterFactory, RunningServer

SCHEMA = """
DROP TABLE IF EXISTS account;
CREATE TABLE account (id INTEGER PRIMARY KEY, cents NOT NULL);
INSERT INTO account VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0);
"""
CREDIT = "UPDATE account SET cents = cents + ? WHERE id = ?"
CREDITS = [(1, 0), (1, 1), (1, 2), (None, 3), (1, 4)]
ON_A_FILE = [1, 1, 1, 0, 0]

Call = Callable[[Any], object]


def batch(connection: Any) -> None:
    connection.executemany(CREDIT, CREDITS)


def script(connection: Any) -> None:
    statements = [CREDIT.replace("?", "{}").format(cents or "NULL", key) for cents, key in CREDITS]
    connection.executescript(";".join(statements))


def open_bank(url: str, **options: Any) -> Any:
    connection = pyrqlite.sqlite3.connect(url, isolation_level=None, discovery=False, **options)
    connection.executescript(SCHEMA)
    return connection


def balances(url: str) -> list[int]:
    with closing(pyrqlite.connect(url, autocommit=True, level="strong")) as connection:
        return [cents for (cents,) in connection.execute("SELECT cents FROM account ORDER BY id")]


class ToLeader(Proxy):
    """A load balancer that waits for the cluster's current leader."""

    def __init__(self, cluster: RqlitedCluster) -> None:
        super().__init__(cluster.leader().url)
        self._cluster = cluster

    def forward(self, message: Message) -> bytes:
        self._upstream = self._cluster.leader().url
        return super().forward(message)


def no_leader(proxy: Proxy, message: Message) -> Reply:
    proxy.script(APPLY, no_leader)
    return Reply(b"HTTP/1.1 503 -\r\nContent-Length: 16\r\n\r\nleader not found", True)


@pytest.mark.every_case
@pytest.mark.parametrize("call", [batch, script])
@pytest.mark.parametrize("fault", [drop_request, drop_response, duplicate])
def test_lost_messages(server: RunningServer, call: Call, fault: Act) -> None:
    for earlier_requests in range(3 if call is script else 4):
        with Proxy(server.url) as proxy, closing(open_bank(proxy.url)) as connection:
            proxy.script(APPLY, *[forward] * earlier_requests, fault)
            with pytest.raises(sqlite3.IntegrityError):
                call(connection)
            assert proxy.unused() == []
        assert balances(server.url) == ON_A_FILE


@pytest.mark.every_case
@pytest.mark.parametrize("call", [batch, script])
@pytest.mark.parametrize(
    ("earlier_requests", "error"), [(1, pyrqlite.NoLeaderError), (2, pyrqlite.OutcomeUnknownError)]
)
def test_only_an_untouched_database_invites_a_retry(
    server: RunningServer, call: Call, earlier_requests: int, error: type[Exception]
) -> None:
    with Proxy(server.url) as proxy, closing(open_bank(proxy.url, retry_timeout=0.1)) as connection:
        proxy.script(APPLY, *[forward] * earlier_requests, no_leader)
        with pytest.raises(error):
            call(connection)
    assert any(balances(server.url)) == (error is pyrqlite.OutcomeUnknownError)


def test_lock_after_a_stored_part(server: RunningServer) -> None:
    with (
        Proxy(server.url) as proxy,
        closing(open_bank(proxy.url, timeout=0)) as connection,
        closing(pyrqlite.connect(server.url, autocommit=True)) as rival,
    ):
        then_lock = wrap_action(lambda: None, forward, lambda: rival.execute("BEGIN IMMEDIATE"))
        proxy.script(APPLY, forward, then_lock)
        with pytest.raises(pyrqlite.OutcomeUnknownError) as raised:
            connection.executemany(CREDIT, [*CREDITS[:3], (1, 4), (None, 3)])
        assert "locked" not in str(raised.value)


@pytest.mark.every_case
@pytest.mark.parametrize("call", [batch, script])
def test_other_client_removes_the_cause(server: RunningServer, call: Call) -> None:
    with (
        Proxy(server.url) as proxy,
        closing(open_bank(proxy.url)) as connection,
        closing(pyrqlite.connect(server.url, autocommit=True)) as rival,
    ):
        delete = "DELETE FROM account WHERE id = 3"
        proxy.script(APPLY, wrap_action(lambda: None, forward, lambda: rival.execute(delete)))
        call(connection)
    assert balances(server.url) == [1, 1, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("call", [batch, script])
def test_leader_is_killed(cluster_factory: ClusterFactory, call: Call) -> None:
    cluster = cluster_factory()
    for earlier_requests in range(3 if call is script else 4):
        leader = cluster.leader()
        with ToLeader(cluster) as proxy:
            connection = open_bank(proxy.url, retry_timeout=60, timeout=60)
            kill = wrap_action(lambda: None, drop_response, leader.kill)
            proxy.script(APPLY, *[forward] * earlier_requests, kill)
            with closing(connection), pytest.raises(sqlite3.IntegrityError):
                call(connection)

        assert not leader.running
        assert balances(cluster.leader().url) == ON_A_FILE
        cluster.revive()
