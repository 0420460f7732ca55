"""The write queue, which batches queued writes and applies them in the background."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from threading import Condition, Thread

from .body import RequestStatement

_MAX_SIZE = 1 << 23  # bytes; the last entry added may exceed this limit


@dataclass
class Settings:
    """Write queue settings.

    The queue holds up to `capacity` requests. It is flushed when `batch_size` requests are waiting
    or after `timeout` seconds. If `transaction` is true, each batch runs in one transaction.
    """

    capacity: int = 1024
    batch_size: int = 128
    timeout: float = 0.05
    transaction: bool = False


@dataclass
class QueueEntry:
    """The statements queued by one request."""

    statements: list[RequestStatement]
    size: int  # approximate memory use, in bytes
    sequence_number: int = 0
    written: bool = False


class WriteQueue:
    """A thread-safe queue that passes batches to `write` on a background thread."""

    def __init__(self, settings: Settings, write: Callable[[list[RequestStatement]], None]) -> None:
        self.settings = settings
        self.written_number = 0
        self._write = write
        self._entries: deque[QueueEntry] = deque()
        self._changed = Condition()
        self._last_number = time.time_ns()
        self._size = 0  # total bytes in unwritten entries
        self._closed = False
        self._thread: Thread | None = None

    def put(self, entry: QueueEntry) -> int:
        """Queue an entry and return its sequence number. Block while the queue is full."""
        with self._changed:
            if self._thread is None:
                self._thread = Thread(target=self._serve, name="rqlite-queue", daemon=True)
                self._thread.start()
            self._changed.wait_for(
                lambda: len(self._entries) < self.settings.capacity and self._size < _MAX_SIZE
            )
            self._size += entry.size
            self._last_number += 1
            entry.sequence_number = self._last_number
            self._entries.append(entry)
            self._changed.notify_all()
            return self._last_number

    def wait(self, entry: QueueEntry, timeout: float) -> bool:
        """Wait up to `timeout` seconds for `entry` to be written. Return False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: entry.written, timeout)

    def close(self, timeout: float) -> None:
        """Flush the queue and stop, waiting up to `timeout` seconds (-1: no limit)."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        if self._thread is not None:
            self._thread.join(None if timeout < 0 else timeout)

    def _serve(self) -> None:
        while batch := self._next_batch():
            lists = [entry.statements for entry in batch]
            if self.settings.transaction:
                lists = [[statement for statements in lists for statement in statements]]
            for statements in filter(None, lists):
                self._write(statements)
            self.written_number = batch[-1].sequence_number
            with self._changed:
                for entry in batch:
                    entry.written = True
                    self._size -= entry.size
                self._changed.notify_all()

    def _next_batch(self) -> list[QueueEntry]:
        size = self.settings.batch_size
        with self._changed:
            self._changed.wait_for(lambda: self._closed or bool(self._entries))
            self._changed.wait_for(
                lambda: self._closed or len(self._entries) >= size or self._size >= _MAX_SIZE,
                self.settings.timeout,
            )
            batch = [self._entries.popleft() for _ in range(min(size, len(self._entries)))]
            self._changed.notify_all()
            return batch
