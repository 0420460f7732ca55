"""Concurrent requests and leader search cancellation under asyncio."""

import asyncio
from collections.abc import Sequence

import pytest

from pyrqlite._cluster.discovery import find_leader
from pyrqlite._transport.sans_io import (
    Flow,
    Request,
    RequestKind,
    Response,
    ResponseLost,
    Send,
    SendAll,
    SendResult,
)
from pyrqlite.aio._runner import run
from pyrqlite.node import Node
from tests.support.canned_nodes import cluster

pytestmark = pytest.mark.main

NODES = [Node("http", name, 4001) for name in "abc"]
GET = Request("GET", "/status", None, RequestKind.ADMIN, 0.9)


def send_to_all(seconds: float, wanted: int) -> Flow[list[SendResult]]:
    def enough(arrivals: Sequence[SendResult]) -> bool:
        return len(arrivals) >= wanted

    return (yield SendAll([Send(node, GET) for node in NODES], seconds, enough))


class Slow:
    """Node b responds at once, and the others wait for `release`. Records cancelled requests."""

    def __init__(self) -> None:
        self.release = asyncio.Event()
        self.given_up: list[str] = []

    async def send(self, node: Node, request: Request) -> Response:
        if node.host != "b":
            try:
                await self.release.wait()
            except asyncio.CancelledError:
                self.given_up.append(node.host)
                raise
        return Response(200, {}, b"", node)


def test_requests_run_concurrently() -> None:
    async def play() -> list[SendResult]:
        entered, everybody = [], asyncio.Event()

        async def send(node: Node, request: Request) -> Response:
            entered.append(node)
            if len(entered) == 3:
                everybody.set()
            await everybody.wait()
            return Response(200, {}, b"", node)

        return await run(send_to_all(10.0, 3), send)

    assert sorted(arrival.node.host for arrival in asyncio.run(play())) == ["a", "b", "c"]


def test_stops_after_enough_responses() -> None:
    async def play() -> tuple[list[SendResult], list[str]]:
        slow = Slow()
        return await run(send_to_all(10.0, 1), slow.send), slow.given_up

    arrivals, given_up = asyncio.run(play())
    assert [arrival.node.host for arrival in arrivals] == ["b"]
    assert sorted(given_up) == ["a", "c"]


def test_stops_at_the_timeout() -> None:
    async def play() -> tuple[list[SendResult], list[str]]:
        slow = Slow()
        return await run(send_to_all(0.05, 2), slow.send), slow.given_up

    arrivals, given_up = asyncio.run(play())
    assert [arrival.node.host for arrival in arrivals] == ["b"]
    assert sorted(given_up) == ["a", "c"]


def test_failures_are_returned_as_results() -> None:
    async def play() -> list[SendResult]:
        async def send(node: Node, request: Request) -> Response:
            raise ResponseLost("gone")

        return await run(send_to_all(10.0, 3), send)

    assert [type(arrival.outcome) for arrival in asyncio.run(play())] == [ResponseLost] * 3


def test_cancelled_search_does_not_block_other_tasks() -> None:
    async def play() -> list[str]:
        known, slow = cluster(host="a,b,c"), Slow()
        first = asyncio.create_task(run(find_leader(known), slow.send))
        await asyncio.sleep(0)
        second = asyncio.create_task(run(find_leader(known), slow.send))
        await asyncio.sleep(0)
        assert known.search.is_running
        first.cancel()
        with pytest.raises(asyncio.CancelledError):
            await first
        slow.release.set()
        assert (await asyncio.wait_for(second, 10)).leader is None
        assert not known.search.is_running
        return slow.given_up

    assert sorted(asyncio.run(play())) == ["a", "c"]
