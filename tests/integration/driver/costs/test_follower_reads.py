"""Transactions from a client that is close to a follower and far from the leader."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any

import pytest
from django.db import transaction
from django.db.models import F

import pyrqlite
from pyrqlite import Connection
from pyrqlite._transport.sans_io import Request, Response, Transport
from pyrqlite.node import Node
from rqlite_embedded import EmbeddedServer
from tests.support import catalog
from tests.support.catalog import Article, Maker
from tests.support.clients import query
from tests.support.django_project.databases import django_at
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import replace_transport
from tests.support.meter import Cost, is_logged, measure
from tests.support.plain_http import execute_over_http, send_once


def round_trips(cost: Cost) -> int:
    """Count one round trip per request to the leader, plus one if the leader needs a quorum."""
    far = [request for request in cost.requests if "level=none" not in request.target]
    return sum(
        2 if is_logged(request) or "linearizable" in request.target else 1 for request in far
    )


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, 10), ({"level": "none"}, 5)],
    ids=["default", "none"],
)
def test_checkout_round_trips(url: str, options: dict[str, Any], expected: int) -> None:
    catalog.create(url, "article", 10)

    def checkout() -> None:
        with transaction.atomic():
            Maker.objects.get(pk=1)
            Article.objects.get(pk=3)
            maker = Maker.objects.create()
            for n in range(3):  # each INSERT fetches any row with the same name
                Article.objects.create(name=f"line {n} of {maker.pk}", maker=maker)
            Article.objects.filter(pk=3).update(stock=F("stock") + 1)

    with django_at(url, transaction_mode="DEFERRED", **options):
        costs = [measure(checkout) for _ in range(5)]
        assert round_trips(costs[-1]) <= expected
        if options:  # only the first checkout reserves keys; by default, a new process reserves few at a time
            assert [cost.entries for cost in costs[1:]] == [1] * 4
        assert Article.objects.get(pk=3).stock == 10


def test_spare_keys_leave_one_gap_if_others_insert_too(url: str, leader: Connection) -> None:
    with closing(pyrqlite.connect(url, level="none")) as far:
        for n in range(1, 7):
            writer = far if n % 2 else leader
            writer.execute("INSERT INTO t (n) VALUES (?)", (n,))
            writer.commit()
    assert [key for (key,) in query(leader, "SELECT id FROM t ORDER BY n")] == [
        1,
        2,
        *range(34, 39),
    ]


@dataclass
class StoppedFollower:
    """A transport that sends all reads at level `none` to a stale copy of the database."""

    inner: Transport
    copy: Node

    def send(self, node: Node, request: Request) -> Response:
        return self.inner.send(self.copy if "level=none" in request.target else node, request)

    def close(self) -> None:
        self.inner.close()


@pytest.fixture
def leader(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)"
        )
        yield connection


@pytest.fixture
def lagging_connection(url: str, leader: Connection, fake_clock: FakeClock) -> Iterator[Connection]:
    """A connection whose follower has stopped replicating."""
    fake_clock.be_fast()
    with ExitStack() as stack:
        follower = stack.enter_context(EmbeddedServer(None))
        connection = stack.enter_context(closing(pyrqlite.connect(url, level="none")))
        copy = stack.enter_context(closing(pyrqlite.connect(follower.url, autocommit=True)))
        connection.execute("DELETE FROM t")  # loads the schema
        connection.rollback()
        send_once(follower.url, "POST", "/db/load", send_once(url, "GET", "/db/backup").body)
        [node] = copy._session.cluster.nodes.seeds
        replace_transport(connection, lambda inner: StoppedFollower(inner, node))
        yield connection
        connection.rollback()


def test_the_commit_validates_the_rows_of_a_follower(
    url: str, lagging_connection: Connection
) -> None:
    execute_over_http(url, "UPDATE t SET n = 10")
    increment = "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n"
    assert query(lagging_connection, increment) == [(1,)]
    with pytest.raises(pyrqlite.SerializationError):
        lagging_connection.commit()
    lagging_connection.rollback()
    assert query(lagging_connection, increment) == [(11,)]


@pytest.mark.parametrize(
    "write", ["INSERT INTO t VALUES (1, 1)", "UPDATE t SET n = 1 WHERE id = 2"]
)
def test_lagging_follower_does_not_fail_writes(
    url: str, lagging_connection: Connection, write: str
) -> None:
    execute_over_http(url, "UPDATE t SET id = 2")
    assert lagging_connection.execute(write).rowcount == 1
    lagging_connection.commit()


def test_a_client_does_not_conflict_with_itself(lagging_connection: Connection) -> None:
    for n in (1, 2, 3):
        assert query(lagging_connection, "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n") == [
            (n,)
        ]
        lagging_connection.commit()
