"""Make the driver safe to use after `fork()`, as in pre-forking web servers.

A child inherits the locks, sockets and transactions of its parent, but only one of its threads.

| tool           | what it does                                     | without it                                |
|----------------|--------------------------------------------------|-------------------------------------------|
| `with_lock`    | renews an object's lock, and calls its reset     | deadlocks, or sockets used by both        |
| `fork_barrier` | delays a fork during an import or work in SQLite | the child inherits locks we cannot renew  |
| `notice_fork`  | detects a fork that skipped Python's hooks       | no reset under servers written in C       |
"""

from __future__ import annotations

import functools
import logging  # noqa: F401  (its hook has to run after ours: a thread that we wait for may log)
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING or sys.version_info >= (3, 12):
    from functools import cached_property as cached_property
else:

    def cached_property(function):
        """Return the standard property without its lock, which in Python 3.11 all instances share."""
        made = functools.cached_property(function)
        made.lock = nullcontext()
        return made


class HasLock(Protocol):
    """Keeps a lock in `_lock`."""

    _lock: Any


T = TypeVar("T", bound=HasLock)
_owners: weakref.WeakKeyDictionary[HasLock, Callable[[Any], object] | None] = (
    weakref.WeakKeyDictionary()
)


def with_lock(owner: T, in_child: Callable[[T], object] | None = None) -> None:
    """Give `owner` a lock, which a thread may take again.

    A forked process gives it another one, since a thread of the parent may hold this one, and then calls
    `in_child(owner)`.
    """
    owner._lock = threading.RLock()
    _owners[owner] = in_child


def lock_owners() -> list[HasLock]:
    """Return all that `with_lock` was called for, and that still exists."""
    return [owner for reference in _owners.keyrefs() if (owner := reference()) is not None]


# How long a fork waits for a thread. One that runs a function of the program, such as a generator of rows, may
# be waiting for this very fork.
_FORK_SECONDS, _IMPORT_SECONDS = 1.0, 60.0


class _Barrier:
    """The lock that one thread holds while the process must not fork."""

    def __init__(self, seconds: float) -> None:
        self.lock = threading.RLock()
        self.seconds = seconds
        self.thread = threading.get_ident()

    def close(self) -> bool:
        """Take the lock, and return whether that was possible in time."""
        end = time.perf_counter() + _IMPORT_SECONDS
        while not self.lock.acquire(timeout=self.seconds):
            frame = sys._current_frames().get(self.thread)
            while frame is not None and "importlib" not in frame.f_code.co_filename:
                frame = frame.f_back
            if frame is None or time.perf_counter() > end:
                return self.lock.acquire(timeout=self.seconds)  # an import may just have ended
        return True


class _ForkThreadState(threading.local):
    """The barrier of a thread, and those that it holds for its fork."""

    barrier: _Barrier | None = None
    held: list[Any] | None = None


_thread = _ForkThreadState()
_barriers: set[weakref.ref[_Barrier]] = set()
_forking = threading.RLock()


def fork_barrier(seconds: float = _FORK_SECONDS) -> AbstractContextManager[object]:
    """Return a block for whose end a fork in another thread waits. The first call of a thread says for how long.

    A thread that imports a module or works in SQLite holds locks that the driver cannot replace. The child has no
    such thread, and would wait for ever. The block must not wait for the network.
    """
    barrier = _thread.barrier
    if barrier is None:
        barrier = _thread.barrier = _Barrier(seconds)
        with _forking:
            _barriers.add(weakref.ref(barrier, _barriers.discard))
    return barrier.lock


# Each runs before a fork, when the other threads have stopped, and returns locks that it has taken for the fork.
before_fork: list[Callable[[], list[Any]]] = []


def _stop_threads() -> None:
    """Wait until no other thread is inside a `fork_barrier`, and keep all out until the fork is over."""
    _forking.acquire()
    held = _thread.held = [_forking]
    barriers = [reference() for reference in _barriers.copy()]
    held.extend(barrier.lock for barrier in barriers if barrier is not None and barrier.close())
    for prepare in before_fork:
        held += prepare()


def _resume_threads() -> None:
    held, _thread.held = _thread.held, None
    for lock in held or ():
        lock.release()


_pid = os.getpid()
_noticing = threading.Lock()


def notice_fork() -> None:
    """Catch up on a fork that has not run Python's hooks, as those of servers written in C may do."""
    if os.getpid() != _pid:
        with _noticing:
            if os.getpid() != _pid:
                _after_fork()


def _after_fork() -> None:
    global _pid, _forking
    _resume_threads()
    _forking = threading.RLock()
    _barriers.intersection_update([weakref.ref(_thread.barrier)] if _thread.barrier else [])
    for owner, in_child in list(_owners.items()):
        owner._lock = threading.RLock()
        if in_child is not None:
            in_child(owner)
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_stop_threads, after_in_parent=_resume_threads, after_in_child=_after_fork
    )


def start_thread(name: str, function: Callable[..., object], *arguments: object) -> bool:
    """Start a daemon thread. Return False if this process can have no more: it is exiting, or has too many."""
    if sys.is_finalizing():  # in a `__del__`; Python 3.11 would wait for the thread forever
        return False
    try:
        threading.Thread(target=function, args=arguments, name=name, daemon=True).start()
    except RuntimeError:  # Python 3.12 refuses it already in a function of `atexit`
        return False
    return True
