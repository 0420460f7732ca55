"""Queued requests are merged, but each keeps its own outcome, deadline and cancellation."""

import asyncio
import os
import queue
import threading
import time
from collections.abc import Hashable, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from typing import Any

import pytest

from pyrqlite import _runner
from pyrqlite._database import group_commit
from pyrqlite._transport.sans_io import (
    Flow,
    Interrupted,
    NodeUnresponsive,
    NotSent,
    Request,
    RequestKind,
    Response,
    ResponseLost,
    ResponseSplitter,
    Send,
)
from pyrqlite.aio import _runner as aio_runner
from pyrqlite.node import Node
from tests.support import io_modes

NODE = Node("http", "a", 4001)
SECONDS = 20.0
IS_SLOW = group_commit._Queue.is_slow


class Word:
    """A mergeable request part whose response is its own body. A group does not run the word `-`."""

    kind: Hashable = "word"

    def __init__(self, text: bytes) -> None:
        self.text = text

    def merge(self, parts: Sequence[Word], request: Request) -> tuple[Request, ResponseSplitter]:
        def split(response: Response) -> list[Response | None]:
            words = response.body.split()
            return [None if word == b"-" else response._replace(body=word) for word in words]

        return request._replace(body=b" ".join(part.text for part in parts)), split


class Sent:
    """A request that blocks in the transport until the test completes it."""

    def __init__(self, request: Request) -> None:
        self.request, self.body = request, request.body
        self.outcome: Future[Response] = Future()

    def respond(self) -> None:
        self.outcome.set_result(Response(200, {}, self.body or b"", NODE))


class Callers:
    """Threads or tasks that each send one word."""

    def __init__(self, are_tasks: bool) -> None:
        self.are_tasks = are_tasks
        self.joined = threading.Semaphore(0)
        self.interruptions: dict[bytes, bool] = {}
        self.requests: queue.SimpleQueue[Sent] = queue.SimpleQueue()

    def flow(self, word: bytes, watch: Any = None, **fields: Any) -> Flow[bytes]:
        request = Request("POST", "/", word, RequestKind.WRITE, SECONDS, part=Word(word))
        try:
            response: Response = yield Send(NODE, request._replace(**fields), watch)
        except Interrupted as interrupted:
            self.interruptions[word] = interrupted.sent
            raise
        return response.body

    def send(self, _: Node, request: Request) -> Response:
        self.requests.put(sent := Sent(request))
        return sent.outcome.result(SECONDS)

    async def send_async(self, _: Node, request: Request) -> Response:
        self.requests.put(sent := Sent(request))
        return await asyncio.wrap_future(sent.outcome)

    def begin(self, word: bytes, **fields: Any) -> Future[bytes]:
        flow = self.flow(word, **fields)
        if self.are_tasks:
            running = aio_runner.run(flow, self.send_async)
            return asyncio.run_coroutine_threadsafe(running, io_modes.loop())
        result: Future[bytes] = Future()

        def run() -> None:
            try:
                result.set_result(_runner.run(flow, self.send))
            except Exception as error:
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return result

    def join(self, word: bytes, **fields: Any) -> Future[bytes]:
        result = self.begin(word, **fields)
        assert self.joined.acquire(timeout=SECONDS)
        return result

    def next(self) -> Sent:
        return self.requests.get(timeout=SECONDS)

    def behind_one(self, *words: bytes, **fields: Any) -> tuple[Sent, list[Future[bytes]]]:
        """Return the request in flight, and futures for the words queued behind it."""
        self.join(b"first")
        return self.next(), [self.join(word, **fields) for word in words]


@pytest.fixture(params=[False, True], ids=["threads", "tasks"])
def callers(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callers]:
    made, join = Callers(request.param), group_commit.GroupQueues.join

    def counted(queues: group_commit.GroupQueues, member: group_commit.GroupMember) -> bool:
        try:
            return join(queues, member)
        finally:
            made.joined.release()

    monkeypatch.setattr(group_commit.GroupQueues, "join", counted)
    # Members wake up as usual, but no request ever counts as slow.
    monkeypatch.setattr(group_commit._Queue, "is_slow", lambda _: False)
    monkeypatch.setattr(Word, "kind", object())
    yield made
    assert made.requests.empty()


only_tasks = pytest.mark.parametrize("callers", [True], indirect=True, ids=["tasks"])
only_threads = pytest.mark.parametrize("callers", [False], indirect=True, ids=["threads"])


def results(futures: Sequence[Future[bytes]]) -> list[bytes]:
    return [future.result(SECONDS) for future in futures]


def respond_to(sent: Sent) -> bytes | None:
    sent.respond()
    return sent.body


def test_late_arrivals_join_next_request(callers: Callers) -> None:
    first, waiting = callers.behind_one(b"a", b"b", b"c")
    assert respond_to(first) == b"first"
    second = callers.next()
    waiting += [callers.join(b"d"), callers.join(b"e")]
    assert [respond_to(second), respond_to(callers.next())] == [b"a b c", b"d e"]
    assert results(waiting) == [b"a", b"b", b"c", b"d", b"e"]


def test_skipped_member_is_resent_separately(callers: Callers) -> None:
    first, waiting = callers.behind_one(b"a", b"-")
    first.respond()
    assert [respond_to(callers.next()), respond_to(callers.next())] == [b"a -", b"-"]
    assert results(waiting) == [b"a", b"-"]


def test_full_group_does_not_wait_for_previous_request(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_commit, "MAX_MEMBERS", 2)
    first, waiting = callers.behind_one(b"a", b"b", b"c", b"d")
    first.respond()
    assert {respond_to(sent) for sent in [callers.next(), callers.next()]} == {b"a b", b"c d"}
    assert results(waiting) == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize(
    "fields",
    [{"body": b"x" * 100_000}, {"timeout": 0.5}, {"path": "/other"}],
    ids=["large", "little time", "other target"],
)
def test_unmergeable_requests_bypass_queue(callers: Callers, fields: dict[str, Any]) -> None:
    first, _ = callers.behind_one()
    own = callers.begin(b"a", **fields)
    assert respond_to(callers.next()) == own.result(SECONDS)
    first.respond()


def test_slow_request_does_not_block_queue(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_commit._Queue, "is_slow", IS_SLOW)
    stuck, [waiting] = callers.behind_one(b"a")
    assert respond_to(callers.next()) == waiting.result(SECONDS) == b"a"
    stuck.respond()


@pytest.mark.parametrize(
    "error", [NotSent("no"), ResponseLost(timed_out=True), NodeUnresponsive(), KeyError("password")]
)
def test_each_member_gets_its_own_copy_of_a_failure(callers: Callers, error: Exception) -> None:
    first, waiting = callers.behind_one(b"a", b"b")
    first.respond()
    callers.next().outcome.set_exception(error)
    a, b = (future.exception(SECONDS) for future in waiting)
    assert a is not b
    assert [(type(failure), str(failure), vars(failure)) for failure in (a, b)] == [
        (type(error), str(error), vars(error))
    ] * 2


def test_deadline_affects_only_its_member(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.monotonic()
    monkeypatch.setattr(group_commit, "monotonic", lambda: now)
    first, _ = callers.behind_one()
    hasty, patient = callers.join(b"a", until=now + 0.3), callers.join(b"b")
    first.respond()
    group = callers.next()
    assert (group.request.timeout, group.request.until) == (SECONDS, None)
    now += 1
    error = hasty.exception(SECONDS)
    assert isinstance(error, ResponseLost)
    assert error.timed_out
    assert (respond_to(group), patient.result(SECONDS)) == (b"a b", b"b")


@only_threads
def test_group_uses_member_watchdog(callers: Callers) -> None:
    def watch() -> Flow[bool]:
        yield from ()
        return False

    first, waiting = callers.behind_one(b"a", b"b", watch=watch)
    first.respond()
    group = callers.next()
    assert group.request.watch is not None
    assert group.request.watch() is False
    group.respond()
    results(waiting)


def cancel(future: Future[bytes]) -> None:
    future.cancel()
    for _ in range(3):  # the task ends within three loop iterations
        io_modes.wait_for(asyncio.sleep(0))
    with pytest.raises(CancelledError):
        future.result()


@only_tasks
def test_cancellation_affects_only_its_member(callers: Callers) -> None:
    sender = callers.join(b"first")
    callers.next()
    unsent, sent, other = (callers.join(word) for word in (b"a", b"b", b"c"))
    cancel(unsent)
    cancel(sender)
    group = callers.next()
    cancel(sent)
    assert (respond_to(group), other.result(SECONDS)) == (b"b c", b"c")
    assert callers.interruptions == {b"first": True, b"a": False, b"b": True}


@only_tasks
def test_blocking_call_in_event_loop_does_not_deadlock(callers: Callers) -> None:
    async def block() -> bytes:
        return _runner.run(callers.flow(b"a"), callers.send)

    first, _ = callers.behind_one()
    blocking = asyncio.run_coroutine_threadsafe(block(), io_modes.loop())
    assert respond_to(callers.next()) == blocking.result(SECONDS) == b"a"
    first.respond()


def echo(_: Node, request: Request) -> Response:
    return Response(200, {}, request.body or b"", NODE)


def send_without_waiting(callers: Callers, word: bytes) -> bytes:
    """Send a word from this thread, and fail if it has to wait."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(group_commit.GroupQueues, "seconds_to_wait")
        return _runner.run(callers.flow(word), echo)


@only_threads
def test_a_signal_handler_does_not_wait_for_the_request_that_it_interrupts(
    callers: Callers,
) -> None:
    def send(node: Node, request: Request) -> Response:
        assert send_without_waiting(callers, b"inner") == b"inner"
        return echo(node, request)

    assert _runner.run(callers.flow(b"outer"), send) == b"outer"


@only_threads
def test_interrupted_sender_hands_over_queue(callers: Callers) -> None:
    waiting: list[Future[bytes]] = []

    def send(node: Node, request: Request) -> Response:
        assert callers.joined.acquire(timeout=SECONDS)
        waiting.extend(map(callers.join, (b"a", b"b")))
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        _runner.run(callers.flow(b"first"), send)
    assert respond_to(callers.next()) == b"a b"
    assert results(waiting) == [b"a", b"b"]


@only_threads
def test_member_that_is_taken_during_its_interruption_counts_as_sent(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, waiting = callers.behind_one(b"a")
    leave = group_commit.GroupQueues.leave
    seconds_to_wait = group_commit.GroupQueues.seconds_to_wait
    groups: list[Sent] = []

    def interrupt(
        queues: group_commit.GroupQueues, member: group_commit.GroupMember
    ) -> float | None:
        if member.request.body == b"b":
            raise KeyboardInterrupt
        return seconds_to_wait(queues, member)

    def leave_late(queues: group_commit.GroupQueues, member: group_commit.GroupMember) -> None:
        if member.request.body == b"b" and not groups:
            first.respond()
            groups.append(callers.next())
        leave(queues, member)

    monkeypatch.setattr(group_commit.GroupQueues, "seconds_to_wait", interrupt)
    monkeypatch.setattr(group_commit.GroupQueues, "leave", leave_late)

    with pytest.raises(KeyboardInterrupt):
        _runner.run(callers.flow(b"b"), callers.send)

    assert respond_to(groups[0]) == b"a b"
    assert results(waiting) == [b"a"]
    assert callers.interruptions == {b"b": True}


@only_threads
def test_members_are_sent_separately_if_thread_cannot_start(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    first, waiting = callers.behind_one(b"a", b"b")
    monkeypatch.setattr(threading.Thread, "start", refuse)
    first.respond()
    assert {respond_to(callers.next()), respond_to(callers.next())} == {b"a", b"b"}
    assert results(waiting) == [b"a", b"b"]


@only_threads
@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
def test_a_child_neither_waits_for_its_parent_nor_sends_its_requests(callers: Callers) -> None:
    first, waiting = callers.behind_one(b"a", b"b")
    if (child := os.fork()) == 0:
        status = 1
        try:
            status = send_without_waiting(callers, b"child") != b"child"
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    first.respond()
    assert respond_to(callers.next()) == b"a b"
    results(waiting)


@only_threads
def test_finalizer_may_send_request_while_flusher_starts(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    # `start` waits for the new thread, which may run the garbage collector first.
    def collect_and_start(thread: threading.Thread) -> None:
        if thread.name == "pyrqlite groups":
            callers.begin(b"finalizer", path="/other").result(SECONDS)
        start(thread)

    start = threading.Thread.start
    first, waiting = callers.behind_one(b"a", b"b")
    monkeypatch.setattr(threading.Thread, "start", collect_and_start)
    first.respond()
    assert [respond_to(callers.next()), respond_to(callers.next())] == [b"finalizer", b"a b"]
    assert results(waiting) == [b"a", b"b"]
