"""Share objects between connections by key, and close them or keep them when the last user leaves.

The state of a database and the transports of an event loop are shared this way. Without it, a program that opens
a connection for each web request would reconnect and load the schema each time. A forked child forgets all
objects without closing them, since they are the parent's.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

from pyrqlite._fork_safety import notice_fork, with_lock

T = TypeVar("T")
MAX_IDLE = 16


class RefCountedRegistry(Generic[T]):
    """Objects by key, each with the number of its users. The key None shares nothing. Thread safe.

    An object without users is idle. `close` is called for each one that is not kept any longer.
    """

    _lock: Any

    def __init__(self, close: Callable[[T], object]) -> None:
        self._close = close
        self._forget()
        with_lock(self, RefCountedRegistry._forget)

    def _forget(self) -> None:
        """Forget all objects, without closing them."""
        self._used: dict[Hashable, tuple[T, int]] = {}
        self._idle: dict[Hashable, T] = {}  # the oldest comes first
        self._closing: dict[Hashable, threading.Event] = {}

    def values(self) -> list[T]:
        """Return all objects, idle ones too."""
        with self._lock:
            return [*(value for value, _ in self._used.values()), *self._idle.values()]

    def users(self, key: Hashable) -> int:
        """Return how many use the object of this key."""
        return self._used.get(key, (None, 0))[1]

    def acquire(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the object of this key. If there is none, make it after the last one has been closed."""
        if key is None:
            return make()
        notice_fork()
        while True:
            with self._lock:
                closed = self._closing.get(key)
                if closed is None:
                    value, users = self._used.get(key) or (self._idle.pop(key, None) or make(), 0)
                    self._used[key] = (value, users + 1)
                    return value
            closed.wait()

    def release(self, key: Hashable, value: T, *, keep: bool = False) -> None:
        """Release what `acquire` returned. If this was the last user, close it, or `keep` it.

        If too many are kept, close the one that has been idle for the longest time.
        """
        closed = None
        with self._lock:
            shared, users = self._used.get(key, (None, 0))
            if shared is value:
                if users > 1:
                    self._used[key] = (value, users - 1)
                    return
                del self._used[key]
                if keep:
                    self._idle[key] = value
                    if len(self._idle) <= MAX_IDLE:
                        return
                    value = self._idle.pop(next(iter(self._idle)))
                else:
                    closed = self._closing[key] = threading.Event()
        try:
            self._close(value)
        finally:
            if closed is not None:
                self._closing.pop(key, None)
                closed.set()

    def close_idle(self) -> None:
        """Close and forget the objects without users."""
        with self._lock:
            idle, self._idle = self._idle, {}
        for value in idle.values():
            self._close(value)
