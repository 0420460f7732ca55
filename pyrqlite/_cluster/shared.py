"""Objects that several connections share until the last one releases them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

from pyrqlite._forks import with_lock

T = TypeVar("T")


class Shared(Generic[T]):
    """Objects by key, each with the number of its users. The key None shares nothing. Thread safe."""

    _lock: Any

    def __init__(self) -> None:
        self._forget()
        with_lock(self, Shared._forget)

    def _forget(self) -> None:
        """Forget all objects, without closing them."""
        self._values: dict[Hashable, tuple[T, int]] = {}
        self._closing: dict[Hashable, threading.Event] = {}

    def values(self) -> list[T]:
        """Return the objects that have users."""
        with self._lock:
            return [value for value, _ in self._values.values()]

    def acquire(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the object of this key. If there is none, make it after the last one has been closed."""
        if key is None:
            return make()
        while True:
            with self._lock:
                closed = self._closing.get(key)
                if closed is None:
                    value, users = self._values.get(key) or (make(), 0)
                    self._values[key] = (value, users + 1)
                    return value
            closed.wait()

    def release(
        self, key: Hashable, value: T, close: Callable[[T], object] = lambda value: None
    ) -> bool:
        """Release what `acquire` returned. If this was the last user, call `close` and return True."""
        closed = threading.Event()
        with self._lock:
            shared, users = self._values.get(key, (None, 0))
            if shared is value and users > 1:
                self._values[key] = (value, users - 1)
                return False
            if shared is value:
                del self._values[key]
                self._closing[key] = closed
        try:
            close(value)
        finally:
            if self._closing.get(key) is closed:
                del self._closing[key]
            closed.set()
        return True

    def drop(self, unwanted: Callable[[Any], bool]) -> None:
        """Forget the objects of some keys, without closing them."""
        with self._lock:
            for key in [key for key in self._values if unwanted(key)]:
                del self._values[key]
