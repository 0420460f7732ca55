"""Cancel a task at a chosen I/O operation, and inspect what it left behind."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from unittest import mock

import pytest

from pyrqlite import OutcomeUnknownError, aio
from pyrqlite._transport.sans_io import NotSent, Request, Response
from pyrqlite.aio import AsyncConnection
from pyrqlite.node import Node

Rows = list[tuple[int, int]]
COUNT = "UPDATE t SET n = n + 1 WHERE id = 1"
ALL = "SELECT id, n FROM t ORDER BY id"
both = pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "exactly_once"])


@contextmanager
def cancelling(connection: AsyncConnection, number: int, behind: bool) -> Iterator[asyncio.Event]:
    """Cancel the task at its request with index `number`. Yield an event that is set at that time."""
    original = connection._transport.send
    numbers = count()
    happened = asyncio.Event()

    async def send(node: Node, request: Request) -> Response:
        if next(numbers) != number:
            return await original(node, request)
        happened.set()
        if not behind:
            raise asyncio.CancelledError from NotSent("cancelled")
        await original(node, request)
        raise asyncio.CancelledError

    with mock.patch.object(connection._transport, "send", send):
        yield happened


async def previous_outcome(connection: AsyncConnection) -> OutcomeUnknownError | None:
    """Run a statement and return the error, if any, that it raises about the previous statement."""
    try:
        await connection.execute("SELECT 1")
    except OutcomeUnknownError as error:
        return error
    return None


async def stored_rows(url: str) -> Rows:
    async with aio.connect(url, autocommit=True) as other:
        return await (await other.execute(ALL, level="strong")).fetchall()
