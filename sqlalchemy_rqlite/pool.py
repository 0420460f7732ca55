"""A connection pool for asyncio engines that works across event loops.

SQLAlchemy's default pool becomes bound to the first event loop that waits for a connection.
"""

import asyncio
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from sqlalchemy.pool import AsyncAdaptedQueuePool, ConnectionPoolEntry
from sqlalchemy.util import await_only
from sqlalchemy.util.queue import Empty, Queue


class _AnyLoopQueue[T](Queue[T]):
    """A queue that tasks can wait on from any event loop or thread."""

    def __init__(self, maxsize: int = 0, use_lifo: bool = False) -> None:
        super().__init__(maxsize, use_lifo)
        self._waiting: deque[Future[None]] = deque()

    def put(self, item: T, block: bool = True, timeout: float | None = None) -> None:
        """Add an item without blocking, or raise Full."""
        super().put(item, False)
        self._wake_next()

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Remove and return an item. Raises Empty if none arrives within `timeout` seconds."""
        if not block:
            return super().get(False)

        try:
            return await_only(self._next_item(timeout))
        except TimeoutError:
            raise Empty from None
        finally:
            self._wake_next()  # pass on the wakeup if this task was cancelled after receiving it

    async def _next_item(self, timeout: float | None) -> T:
        async with asyncio.timeout(timeout):
            while True:
                with self.mutex:
                    with suppress(Empty):
                        return super().get(False)
                    waiter: Future[None] = Future()
                    self._waiting.append(waiter)

                try:
                    await asyncio.wrap_future(waiter)
                finally:
                    waiter.cancel()

    def _wake_next(self) -> None:
        with self.mutex:
            while self._waiting and not self.empty():
                waiter = self._waiting.popleft()
                if waiter.set_running_or_notify_cancel():
                    waiter.set_result(None)
                    return


class AnyLoopPool(AsyncAdaptedQueuePool):
    """An `AsyncAdaptedQueuePool` that successive or concurrent event loops can share."""

    _queue_class = _AnyLoopQueue[ConnectionPoolEntry]

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._has_connected = False
        self._turn = _AnyLoopQueue[None]()
        self._turn.put(None)

    def _create_connection(self) -> ConnectionPoolEntry:
        if not self._has_connected:
            # SQLAlchemy protects the first connection with an asyncio.Lock, which works in only one
            # event loop.
            self._turn.get()
            try:
                if not self._has_connected:
                    entry = super()._create_connection()
                    self._has_connected = True
                    return entry
            finally:
                self._turn.put(None)

        return super()._create_connection()
