"""Share reference-counted objects between connections.

Database state and event loop transports are shared this way. Otherwise an application that opens a
connection per web request would reconnect and reload the schema every time. A forked child drops
all objects without closing them, because they belong to the parent.
"""

import threading
from collections.abc import Callable, Hashable
from typing import Any

from pyrqlite._runtime.fork_safety import notice_fork, with_lock

MAX_IDLE = 16


class RefCountedRegistry[T]:
    """A thread-safe registry of reference-counted objects. A key of None disables sharing.

    An object with no references is *idle*. `close` is called on each object that is discarded.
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
        """Return all objects, including idle objects."""
        with self._lock:
            used = [value for value, _ in self._used.values()]
            return [*used, *self._idle.values()]

    def users(self, key: Hashable) -> int:
        """Return the reference count for `key`."""
        _, users = self._used.get(key, (None, 0))
        return users

    def acquire(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the object for `key`, creating it with `make` if necessary.

        If the previous object for `key` is still closing, wait for it first.
        """
        if key is None:
            return make()

        notice_fork()
        while True:
            with self._lock:
                closed = self._closing.get(key)
                if closed is None:
                    if key in self._used:
                        value, users = self._used[key]
                    else:
                        value = self._idle.pop(key, None) or make()
                        users = 0
                    self._used[key] = (value, users + 1)
                    return value
            closed.wait()

    def release(self, key: Hashable, value: T, *, keep: bool = False) -> None:
        """Release a reference. The last release closes the object, unless `keep` is true.

        If more than MAX_IDLE objects are kept, the least recently used object is closed.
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
                    oldest_key = next(iter(self._idle))
                    value = self._idle.pop(oldest_key)
                else:
                    closed = threading.Event()
                    self._closing[key] = closed

        try:
            self._close(value)
        finally:
            if closed is not None:
                self._closing.pop(key, None)
                closed.set()

    def close_idle(self) -> None:
        with self._lock:
            idle = self._idle
            self._idle = {}
        for value in idle.values():
            self._close(value)
