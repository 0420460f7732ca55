"""Helpers that force writes into a single group, in a known order."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from pyrqlite._database import group_commit
from pyrqlite._database.delivery.write_request import WriteRequest
from pyrqlite._database.state.database import _databases
from tests.support.io_modes import loop

SECONDS = 20.0
Call = Callable[[], Any]


class Gathering:
    """Holds writes in the queue, as if another request were in flight."""

    def __init__(self, pool: ThreadPoolExecutor, kind: type) -> None:
        self._pool, self._kind = pool, kind
        self._joined = threading.Semaphore(0)
        self.held: dict[Any, group_commit.GroupQueues] = {}

    def join(self, queues: group_commit.GroupQueues, member: group_commit.GroupMember) -> bool:
        if not isinstance(member.request.part, self._kind):
            return _JOIN(queues, member)
        if member.queue_key not in self.held:
            self.held[member.queue_key] = queues
            queues._queues[member.queue_key] = group_commit._Queue(self)
        try:
            return _JOIN(queues, member)
        finally:
            self._joined.release()

    def add(self, call: Call) -> Future[Any]:
        """Start `call`, and return once it has queued its write or finished."""
        joined = self._joined = threading.Semaphore(0)
        future = self._pool.submit(call)
        future.add_done_callback(lambda _: joined.release())
        assert joined.acquire(timeout=SECONDS)
        return future


_JOIN = group_commit.GroupQueues.join


@contextmanager
def gather_writes(kind: type = WriteRequest) -> Iterator[Gathering]:
    """Hold writes during the block. On exit, send them and wait for all calls to finish."""
    with ThreadPoolExecutor(40) as pool, pytest.MonkeyPatch.context() as patch:
        made = Gathering(pool, kind)
        patch.setattr(group_commit._Queue, "is_slow", lambda queue: False)
        patch.setattr(group_commit.GroupQueues, "join", lambda *given: made.join(*given))
        for database in _databases.values():
            patch.setattr(database, "writes", {made})
        try:
            yield made
        finally:
            patch.setattr(group_commit.GroupQueues, "join", _JOIN)
            for key, queues in made.held.items():
                if queues is group_commit._queues:
                    _hand_over(queues, key)
                else:
                    loop().call_soon_threadsafe(_hand_over, queues, key)
            pool.shutdown()


def _hand_over(queues: group_commit.GroupQueues, key: Any) -> None:
    with queues._lock:
        flusher = queues._hand_over(key, queues._queues[key])
    queues._start_flusher(flusher)


def run_as_group(calls: Sequence[Call]) -> list[Any]:
    """Run calls so that their writes are one group, in this order. Return their results or errors."""
    with gather_writes() as group:
        futures = list(map(group.add, calls))
    return [future.exception() or future.result() for future in futures]
