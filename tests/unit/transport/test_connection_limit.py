"""The asyncio transport's per-node connection limit."""

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

import pytest

from pyrqlite._transport.event_loop import MAX_CONNECTIONS, AsyncioTransport, ConnectionLimit
from pyrqlite._transport.sans_io import (
    DeadlineExceeded,
    NodeSkipped,
    NodeUnresponsive,
    NotSent,
    Request,
    RequestKind,
)
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.node import Node
from tests.support.socket_server import SocketServer, no_response


def run(main: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(main, 30.0))


async def start_waiters(
    limit: ConnectionLimit, count: int, until: float | None = None
) -> list[asyncio.Task[None]]:
    """Start `count` tasks that wait for a slot, and assert that none gets one."""
    tasks = [asyncio.create_task(limit.acquire(until)) for _ in range(count)]
    await asyncio.sleep(0)
    assert not any(task.done() for task in tasks)
    return tasks


def test_slots_are_granted_in_order() -> None:
    async def main() -> None:
        limit = ConnectionLimit(2)
        await limit.acquire(None)
        await limit.acquire(None)
        tasks = await start_waiters(limit, 3)
        for task in tasks:
            limit.release()
            await asyncio.sleep(0)
            assert task.done()
        for _ in range(2):
            limit.release()
        await limit.acquire(None)
        await limit.acquire(None)
        await start_waiters(limit, 1)

    run(main())


@pytest.mark.parametrize("given", [False, True])
def test_cancellation_does_not_leak_a_slot(given: bool) -> None:
    """This also holds if a slot is granted at the moment of cancellation."""

    async def main() -> None:
        limit = ConnectionLimit(1)
        await limit.acquire(None)

        async def enter() -> None:
            with pytest.raises(asyncio.CancelledError) as caught:
                await limit.acquire(None)
            assert isinstance(caught.value.__cause__, NotSent)

        first = asyncio.create_task(enter())
        (second,) = await start_waiters(limit, 1)
        if given:
            limit.release()
        first.cancel()
        await first
        if not given:
            limit.release()
        await second

    run(main())


def test_waiting_stops_at_the_deadline() -> None:
    async def main() -> None:
        limit = ConnectionLimit(1)
        await limit.acquire(None)
        with pytest.raises(DeadlineExceeded):
            await limit.acquire(time.monotonic())
        limit.release()
        await limit.acquire(time.monotonic())

    run(main())


def test_fail_waiting_skips_all_waiters() -> None:
    async def main() -> None:
        limit = ConnectionLimit(1)
        await limit.acquire(None)
        tasks = await start_waiters(limit, 3)
        tasks[1].cancel()
        limit.fail_waiting("elsewhere")
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(error) for error in errors] == [
            NodeSkipped,
            asyncio.CancelledError,
            NodeSkipped,
        ]
        limit.release()
        await limit.acquire(None)

    run(main())


def test_waiters_skip_an_unresponsive_node() -> None:
    """Requests that are still waiting for a slot fail immediately, so they can use another node."""

    async def main() -> None:
        transport = AsyncioTransport(TransportOptions({}, 10.0))
        silent = Node("http", "127.0.0.1", server.port)
        given_up = asyncio.Event()

        async def watch() -> bool:
            await given_up.wait()
            return False

        request = Request("POST", "/", b"[]", RequestKind.WRITE, None, watch=watch)
        count = MAX_CONNECTIONS + 20
        sends = [asyncio.ensure_future(transport.send(silent, request)) for _ in range(count)]
        while len(server.received) < MAX_CONNECTIONS:
            await asyncio.sleep(0.01)
        given_up.set()
        errors = await asyncio.gather(*sends, return_exceptions=True)
        assert [type(error) for error in errors] == [NodeUnresponsive] * MAX_CONNECTIONS + [
            NodeSkipped
        ] * 20
        await transport.close()

    with SocketServer(*[[no_response]] * MAX_CONNECTIONS) as server:
        run(main())
        assert len(server.received) == MAX_CONNECTIONS
