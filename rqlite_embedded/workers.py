"""A leader/followers thread pool that keeps as few threads awake as possible.

Concurrent threads hand off the GIL at every SQLite or socket call, which costs more than serving a
short request. One thread therefore runs all tasks, and others wake only when a task is slow.
"""

from __future__ import annotations

import logging
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from selectors import EVENT_READ

# A task yields a socket and an event to wait for, or None to let other tasks run. It may block.
Task = Iterator[tuple[socket.socket, int] | None]
_TICK = 0.004  # seconds without progress before more threads are woken

logger = logging.getLogger(__name__)


class Workers:
    """A thread pool that runs generator tasks. Thread-safe.

    One thread normally runs all tasks. The pool adds about one thread for each task that blocks.
    """

    def __init__(self) -> None:
        self._ready: deque[Task] = deque()
        self._arrivals: deque[tuple[int, Task | None, int]] = deque()
        self._polling = threading.Lock()  # guards the selector; never held while a task runs
        # Unlike epoll and kqueue, poll and select need no system call to add or remove a socket.
        self._selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self._wake_in, self._wake_out = socket.socketpair()
        self._wake_out.setblocking(False)
        self._selector.register(self._wake_in, EVENT_READ)
        self._idle: list[threading.Lock] = []
        self._active = threading.Event()
        self._progress = self._closed = False
        threading.Thread(target=self._watch, name="rqlite-watch", daemon=True).start()

    def add(self, client: socket.socket, task: Task | None, event: int = EVENT_READ) -> None:
        """Schedule `task` to resume when `event` occurs on the socket `client`.

        Pass None as `task` to wake the task that is already waiting on that socket, even if its
        event has not occurred.
        """
        self._arrivals.append((client.fileno(), task, event))
        if self._polling.locked():
            with suppress(OSError):  # if the socket is full or closed, poll returns anyway
                self._wake_out.send(b"!")

    def close(self) -> None:
        """Discard waiting tasks and signal all threads to exit."""
        self._closed = True
        with suppress(OSError):  # close() is not enough if a forked child shares the socket
            self._wake_out.shutdown(socket.SHUT_WR)
        with self._polling, self._wake_in, self._wake_out:
            self._selector.close()
        self._active.set()

    def _work(self) -> None:
        wakeup = threading.Lock()
        wakeup.acquire()
        while not self._closed:
            if self._ready:
                self._step()
            elif self._polling.acquire(blocking=False):
                try:
                    self._poll()
                finally:
                    self._polling.release()
                    if not self._active.is_set():
                        self._active.set()
            else:
                self._idle.append(wakeup)
                wakeup.acquire(blocking=not self._closed)

    def _step(self) -> None:
        self._progress = True
        try:
            task = self._ready.popleft()
            awaited = next(task)
        except (IndexError, StopIteration):  # another thread took the task, or it has finished
            return
        if awaited is None:
            self._ready.append(task)
        else:
            self.add(awaited[0], task, awaited[1])

    def _poll(self) -> None:
        while not self._ready and not self._closed:
            while self._arrivals:
                number, task, event = self._arrivals.popleft()
                if task is not None:
                    self._selector.register(number, event, task)
                elif number >= 0 and number in self._selector.get_map():
                    self._ready.append(self._selector.unregister(number).data)
            for key, _ in self._selector.select(0 if self._ready else None):
                if key.data is None:
                    self._wake_in.recv(4096)
                else:
                    self._ready.append(self._selector.unregister(key.fd).data)
        self._progress = True

    def _watch(self) -> None:
        """Check periodically whether all running threads are blocked, and wake more if they are.

        One thread is woken for each task that is ready to run, plus one to poll the sockets.
        """
        while not self._closed:
            if not self._progress:
                self._active.clear()
                if not self._polling.locked():
                    for _ in range(len(self._ready) + 1):
                        self._wake()
                elif not self._closed:
                    self._active.wait()
            self._progress = False
            time.sleep(_TICK)
        while self._idle:
            self._wake()

    def _wake(self) -> None:
        if self._idle:
            self._idle.pop().release()
            return
        try:
            threading.Thread(target=self._work, name="rqlite-http", daemon=True).start()
        except RuntimeError as exc:  # the system allows no more threads
            logger.warning("cannot start a worker thread, so requests will be delayed: %s", exc)
            time.sleep(0.1)
