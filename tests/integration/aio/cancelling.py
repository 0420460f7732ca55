"""Cancel a task at a chosen I/O operation, and inspect what it left behind."""

import asyncio
from typing import Any

import pytest

from pyrqlite import OutcomeUnknownError, aio
from pyrqlite._transport.sans_io import NotSent, Request, Response
from pyrqlite.aio import AsyncConnection
from pyrqlite.node import Node

Rows = list[tuple[int, int]]
COUNT = "UPDATE t SET n = n + 1 WHERE id = 1"
ALL = "SELECT id, n FROM t ORDER BY id"
both = pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "exactly_once"])


class Cancelling:
    """Patch a connection's transport to cancel the task at its request with index `number`."""

    def __init__(self, connection: AsyncConnection, number: int, behind: bool) -> None:
        self._transport: Any = connection._transport
        self._inner = self._transport.send
        self._left = number
        self._behind = behind
        self.happened = False

    def __enter__(self) -> Cancelling:
        self._transport.send = self.send
        return self

    def __exit__(self, *error: object) -> None:
        self._transport.send = self._inner

    async def send(self, node: Node, request: Request) -> Response:
        self._left -= 1
        if self._left != -1:
            response: Response = await self._inner(node, request)
            return response
        self.happened = True
        if not self._behind:
            raise asyncio.CancelledError from NotSent("cancelled")
        await self._inner(node, request)
        raise asyncio.CancelledError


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
