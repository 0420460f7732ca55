"""Under real workers, a block's reported outcome matches its rows and its `on_commit` callbacks.

`Deployment.finish` also checks that the lock is freed, that no update is lost, that the servers
still work, and that their log has no traceback.
"""

import sys
import threading
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.conformance.workers.deployment import SECONDS, WORKERS, Deployment, Result, Worker
from tests.support.proxy import APPLY, Message, Proxy, Reply
from tests.support.servers import RunningServer, reset_server

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
NEEDS_GEVENT = pytest.mark.skipif(not find_spec("gevent"), reason="needs gunicorn and gevent")
NEEDS_CELERY = pytest.mark.skipif(not find_spec("celery"), reason="needs Celery")

COMMITTED = Result("committed", rows=1, on_commit_calls=1)
REFUSED = Result("OperationalError", rows=0, on_commit_calls=0)
# The exception that interrupts a job, for the time limits that can do so.
INTERRUPTS = {"gevent": "Timeout", "celery": "SoftTimeLimitExceeded"}
STILL_HELD = "has held the database lock"
WAS_HELD = "' held the database lock"


@pytest.fixture(
    params=[
        pytest.param("gevent", marks=NEEDS_GEVENT),
        pytest.param("gevent_after_import", marks=NEEDS_GEVENT),
        "threads",
        "uvicorn",
        pytest.param("celery", marks=NEEDS_CELERY),
    ]
)
def worker(request: pytest.FixtureRequest) -> Worker:
    return WORKERS[request.param]


@pytest.fixture(
    params=[
        "embedded_server",
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited, id="rqlited"),
        pytest.param("three_nodes", marks=pytest.mark.cluster),
    ]
)
def node_urls(request: pytest.FixtureRequest) -> list[str]:
    """The nodes of an empty database. The leader comes last."""
    if request.param == "three_nodes":
        cluster = request.getfixturevalue("rqlited_cluster")
        nodes = [*cluster.followers(), cluster.leader()]
    else:
        nodes = [request.getfixturevalue(request.param)]

    reset_server(nodes[-1].url)
    return [node.url for node in nodes]


@pytest.fixture
def shop(worker: Worker, node_urls: list[str], tmp_path: Path) -> Iterator[Deployment]:
    url = "http://" + ",".join(url.removeprefix("http://") for url in node_urls)
    with Deployment(worker, tmp_path, node_urls[-1], DATABASE_URL=url) as deployment:
        yield deployment


class StallingProxy(Proxy):
    """Stalls the write of the job "stalled", at its request or its response, until `released`."""

    def __init__(self, url: str, stalls: str) -> None:
        super().__init__(url)
        self._stalls = stalls
        self.has_stalled = threading.Event()

    def reply(self, message: Message) -> Reply:
        is_write = message.step == APPLY and b"stalled" in message.body
        if not is_write or self.has_stalled.is_set():
            return super().reply(message)

        if self._stalls == "request":
            self._stall()
        response = self.forward(message)
        if self._stalls == "response":
            self._stall()

        self.arrived_late.set()
        return Reply(response)

    def _stall(self) -> None:
        self.has_stalled.set()
        assert self.released.wait(SECONDS)


@NEEDS_GEVENT
def test_gevent_with_a_lowered_limit_for_long_blocks(server: RunningServer, tmp_path: Path) -> None:
    """This is the only quick test here, so it combines a long block, a wait and a time limit."""
    worker = WORKERS["gevent"]
    with Deployment(
        worker, tmp_path, server.url, DATABASE_URL=server.url, SLOW_SECONDS="0"
    ) as shop:
        shop.hold_lock("holder")
        shop.start("waiter")
        shop.start("limited", has_time_limit=True)
        shop.wait_for_log(STILL_HELD)

        shop.expire("limited")
        shop.release("holder")

        assert shop.finish() == {
            "holder": COMMITTED,
            "waiter": COMMITTED,
            "limited": Result("Timeout", rows=0, on_commit_calls=0),
        }


@pytest.mark.slow
def test_long_block(shop: Deployment) -> None:
    shop.hold_lock("holder")
    shop.start("waiter", server=1)
    shop.wait_for_tickets(2)

    # The warning comes after five seconds. By then, a lease without heartbeats would have expired.
    shop.wait_for_log(STILL_HELD)
    assert not shop.journal.read("waiter", "locked")
    shop.release("holder")

    assert shop.finish() == {"holder": COMMITTED, "waiter": COMMITTED}
    assert WAS_HELD in shop.log


@pytest.mark.slow
def test_lock_wait(shop: Deployment) -> None:
    shop.hold_lock("holder")
    expected = {"holder": COMMITTED}

    for server in (0, 1):
        for number in range(2):
            waiter = f"waiter-{server}-{number}"
            shop.start(waiter, server=server)
            expected[waiter] = COMMITTED

        impatient = f"impatient-{server}"
        shop.start(impatient, server=server, using="impatient")
        shop.wait_for(impatient, "outcome")
        expected[impatient] = REFUSED

    assert [job for job in expected if shop.journal.read(job, "locked")] == ["holder"]
    shop.release("holder")

    assert shop.finish() == expected


@pytest.mark.slow
def test_time_limit_in_a_block(shop: Deployment) -> None:
    time_limit = shop.worker.time_limit
    shop.hold_lock("limited", has_time_limit=True)

    if time_limit == "deadline":
        shop.wait_for_log(STILL_HELD)  # the block outlasts the deadline, which limits each call
    else:
        shop.expire("limited")
    shop.release("limited")

    if time_limit in INTERRUPTS:
        expected = Result(INTERRUPTS[time_limit], rows=0, on_commit_calls=0)
    else:
        expected = COMMITTED
    assert shop.finish() == {"limited": expected}


@pytest.mark.slow
def test_time_limit_in_a_lock_wait(shop: Deployment) -> None:
    time_limit = shop.worker.time_limit
    shop.hold_lock("holder")
    shop.start("limited", server=1, has_time_limit=True)
    shop.wait_for_tickets(2)

    shop.expire("limited")
    shop.release("holder")

    if time_limit in INTERRUPTS:
        expected = Result(INTERRUPTS[time_limit], rows=0, on_commit_calls=0)
    elif time_limit == "deadline":
        expected = REFUSED
    else:
        expected = COMMITTED
    assert shop.finish() == {"holder": COMMITTED, "limited": expected}


@pytest.mark.slow
@pytest.mark.parametrize("stalls", ["request", "response"])
@pytest.mark.parametrize("has_handler", [False, True], ids=["alone", "with_handler"])
def test_time_limit_in_a_commit(
    worker: Worker, node_urls: list[str], tmp_path: Path, stalls: str, has_handler: bool
) -> None:
    with (
        StallingProxy(node_urls[0], stalls) as proxy,
        Deployment(worker, tmp_path, node_urls[-1], DATABASE_URL=proxy.url) as shop,
    ):
        # An error handler may run another block, which must not inherit the callbacks.
        if has_handler:
            shop.start("stalled", has_time_limit=True, next_job="handler")
        else:
            shop.start("stalled", has_time_limit=True)
        assert proxy.has_stalled.wait(SECONDS)

        shop.expire("stalled")
        proxy.release_held()
        results = shop.finish()

    stalled = results.pop("stalled")
    if worker.time_limit == "asyncio":
        assert stalled == COMMITTED
    else:
        assert stalled.outcome == INTERRUPTS.get(worker.time_limit, "OutcomeUnknownError")
        assert stalled.on_commit_calls == 0
        # The driver may have invalidated a stalled request before it reached the node.
        assert stalled.rows in ((0, 1) if stalls == "request" else (1,))

    assert results == ({"handler": COMMITTED} if has_handler else {})


@pytest.mark.slow
def test_time_limit_in_a_write_outside_a_block(
    worker: Worker, node_urls: list[str], tmp_path: Path
) -> None:
    with (
        StallingProxy(node_urls[0], "response") as proxy,
        Deployment(worker, tmp_path, node_urls[-1], DATABASE_URL=proxy.url) as shop,
    ):
        shop.start("stalled", has_block=False, has_time_limit=True, next_job="handler")
        assert proxy.has_stalled.wait(SECONDS)

        shop.expire("stalled")
        proxy.release_held()
        results = shop.finish()

    if worker.time_limit in INTERRUPTS:
        # The connection's next statement reports that the interrupted write was applied.
        stalled = Result(INTERRUPTS[worker.time_limit], rows=1, on_commit_calls=0)
        handler = Result("OutcomeUnknownError", rows=0, on_commit_calls=0)
    elif worker.time_limit == "deadline":
        stalled = Result("OutcomeUnknownError", rows=1, on_commit_calls=0)
        handler = COMMITTED
    else:
        stalled = COMMITTED
        handler = COMMITTED
    assert results == {"stalled": stalled, "handler": handler}
