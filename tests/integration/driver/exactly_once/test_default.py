"""`exactly_once` is on by default, except in the pyrqlite 2 API.

It gives up after about 10 seconds.
"""

import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import OutcomeUnknownError, dbapi2, sqlite3
from pyrqlite._database.delivery.exactly_once import send_write
from pyrqlite._database.delivery.write_request import WriteForm
from pyrqlite._protocol.endpoints import EXECUTE
from pyrqlite._protocol.messages import BatchResult
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import Request, Response, ResponseLost
from pyrqlite.node import Node
from tests.support.canned_nodes import (
    CannedReply,
    Nodes,
    no_leader,
    session,
    transaction_reply,
    without_outside_changes,  # noqa: F401
)

pytestmark = pytest.mark.main

LOST = ResponseLost("the connection was reset")


@pytest.mark.parametrize(
    ("connect", "url", "options", "is_on"),
    [
        (pyrqlite.connect, "http://a", {}, True),
        (pyrqlite.connect, "http://a?exactly_once=false", {}, False),
        (sqlite3.connect, "http://a", {}, True),
        (sqlite3.connect, "http://a?exactly_once=false", {}, False),
        (dbapi2.connect, "http", {}, False),
        (dbapi2.connect, "http://a", {}, False),
        (dbapi2.connect, "http", {"exactly_once": True}, True),
        (dbapi2.connect, "http://a?exactly_once=true", {}, True),
    ],
)
def test_default_for_each_interface(
    connect: Callable[..., Any], url: str, options: dict[str, Any], is_on: bool
) -> None:
    with closing(connect(url, **options)) as connection:
        assert connection.options.exactly_once is is_on


class Outage:
    """A simulated node with a fake clock. `script` returns each request's duration and reply."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self._monkeypatch = monkeypatch

    def write(
        self, script: Callable[[Request], tuple[float, CannedReply]], **options: Any
    ) -> BatchResult:
        def send(node: Node, request: Request) -> Response:
            seconds, reply = script(request)
            if request.timeout is not None and seconds > request.timeout:
                seconds, reply = request.timeout, LOST
            self._sleep(seconds)
            return Nodes(reply).send(node, request)

        with self._monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", lambda: self.now)
            made = session(**{"retry": None, **options})
            flow = send_write(made, ["DELETE FROM t"], EXECUTE, 60.0, (), WriteForm(None))
            return run(flow, send, self._sleep, Nodes().look)

    def _sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def outage(monkeypatch: pytest.MonkeyPatch) -> Outage:
    return Outage(monkeypatch)


@pytest.mark.parametrize("first", [0.1, 4.0])
@pytest.mark.parametrize("later", [(0.1, LOST), (0.1, no_leader()), (100.0, LOST)])
def test_gives_up_in_time(outage: Outage, first: float, later: tuple[float, CannedReply]) -> None:
    with pytest.raises(OutcomeUnknownError):
        outage.write(lambda _: later if outage.now else (first, LOST))
    assert 10 <= outage.now < 12


def test_invalidation_counts_against_time_limit(outage: Outage) -> None:
    refused = transaction_reply({"error": "CHECK constraint failed: n < 5"})

    def script(request: Request) -> tuple[float, CannedReply]:
        is_write = request.path == "/db/execute"
        return 0.1, refused if is_write and outage.now > 8 else LOST

    with pytest.raises(OutcomeUnknownError):
        outage.write(script)
    assert 10 <= outage.now < 12


def test_slow_first_attempt_does_not_count_against_time_limit(outage: Outage) -> None:
    def script(_: Request) -> tuple[float, CannedReply]:
        if not outage.now:
            return 40.0, LOST
        return 0.1, no_leader() if outage.now < 44 else transaction_reply({"rows_affected": 3})

    assert outage.write(script).results[0].rows_affected == 3


def test_policy_may_take_a_minute(outage: Outage) -> None:
    def script(_: Request) -> tuple[float, CannedReply]:
        return (0.1, LOST) if outage.now < 50 else (20.0, transaction_reply({"rows_affected": 3}))

    assert outage.write(script, retry_timeout=90).results[0].rows_affected == 3


def test_retry_timeout_extends_the_time_limit(outage: Outage) -> None:
    with pytest.raises(OutcomeUnknownError):
        outage.write(lambda _: (0.1, LOST), retry_timeout=60)
    assert 60 <= outage.now < 62
