"""Make the driver safe to use after `fork()`, as in pre-forking web servers.

A child process inherits its parent's locks, sockets and transactions, but only the forking thread.

| tool           | purpose                                    | without it                       |
|----------------|--------------------------------------------|----------------------------------|
| `with_lock`    | resets an object and its lock in the child | deadlocks, or shared sockets     |
| `fork_barrier` | delays forks during imports or SQLite work | the child inherits held locks    |
| `notice_fork`  | detects forks that bypass Python's hooks   | no reset in servers written in C |

A fork waits up to ten seconds for each thread that is running the driver's code, but not for
network requests. A daemon may close all file descriptors: connections then open new sockets, and
leave the reused numbers alone.

Copies of a memory snapshot, as with Lambda SnapStart, can write and lock if no transaction was open
and they start at least 15 seconds after the last request. They inherit the same reserved keys, so
their first transactions can conflict.
"""

import logging  # noqa: F401  (its fork hook must run after ours, which waits for threads that log)
import os
import threading
import weakref
from _thread import RLock as NativeRLock
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol


class HasLock(Protocol):
    """An object with a `_lock` attribute."""

    _lock: Any


_owners: weakref.WeakKeyDictionary[HasLock, Callable[[Any], object] | None] = (
    weakref.WeakKeyDictionary()
)


def with_lock[T: HasLock](owner: T, in_child: Callable[[T], object] | None = None) -> None:
    """Set `owner._lock` to a fork-safe reentrant lock.

    After a fork, the child replaces the lock, which a parent thread may have held, and then calls
    `in_child(owner)`.
    """
    owner._lock = threading.RLock()
    _owners[owner] = in_child


def lock_owners() -> list[HasLock]:
    """Return the live objects registered by `with_lock`."""
    owners = [reference() for reference in _owners.keyrefs()]
    return [owner for owner in owners if owner is not None]


# How long a fork waits for a thread. The wait is bounded because a thread running application code,
# such as a row generator, may itself be waiting for the fork.
_FORK_SECONDS = 10.0


class _Barrier:
    """The lock that one thread holds while the process must not fork."""

    def __init__(self, seconds: float) -> None:
        # If gevent patches after this module is imported, all greenlets share one barrier. They
        # would block each other on gevent's replacement for `threading.RLock`.
        self.lock = NativeRLock()
        self.seconds = seconds
        self.is_awaited = False  # a fork is waiting for the lock

    def close(self) -> bool:
        """Acquire the barrier's lock before a fork. Return False on a timeout."""
        try:
            self.is_awaited = True
            return self.lock.acquire(timeout=self.seconds)
        finally:
            self.is_awaited = False


class _ForkThreadState(threading.local):
    """A thread's own barrier, and the locks that the thread holds while it forks."""

    barrier: _Barrier | None = None
    held: list[Any] | None = None


_thread = _ForkThreadState()
_barriers: set[weakref.ref[_Barrier]] = set()
_forking = threading.RLock()


def fork_barrier(seconds: float = _FORK_SECONDS) -> AbstractContextManager[object]:
    """Return a context manager that delays forks in other threads until it exits.

    Imports and SQLite calls hold locks that the driver cannot reset, and a child that inherited
    them would deadlock. Do not wait for the network inside the block.

    `seconds` limits the delay. Only the value from each thread's first call is used.
    """
    barrier = _thread.barrier
    if barrier is None:
        barrier = _Barrier(seconds)
        _thread.barrier = barrier
        with _forking:
            _barriers.add(weakref.ref(barrier, _barriers.discard))
    return barrier.lock


def pause_for_fork() -> None:
    """Inside `fork_barrier`, let a waiting fork proceed, and return when it is done.

    The caller must hold no lock that the child could need.
    """
    barrier = _thread.barrier
    if barrier is None or not barrier.is_awaited:
        return

    try:
        barrier.lock.release()
        with _forking:  # the forking thread holds this lock until the fork is done
            return
    finally:
        barrier.lock.acquire()


# Callbacks that run before a fork, once other threads have stopped. Each returns the locks that it
# acquired, which are released after the fork.
before_fork: list[Callable[[], list[Any]]] = []


def _stop_threads() -> None:
    """Wait for other threads to leave `fork_barrier`, and block re-entry until after the fork."""
    _forking.acquire()
    held: list[Any] = [_forking]
    _thread.held = held

    barriers = [reference() for reference in _barriers.copy()]
    for barrier in barriers:
        if barrier is not None and barrier.close():
            held.append(barrier.lock)

    for prepare in before_fork:
        held += prepare()


def _resume_threads() -> None:
    held = _thread.held
    _thread.held = None
    for lock in held or ():
        lock.release()


_pid = os.getpid()
_noticing = threading.Lock()
# Callbacks that reset a module's state in the child, before the objects of `with_lock` are reset.
after_fork: list[Callable[[], None]] = []


def notice_fork() -> None:
    """Reset state after a fork that bypassed Python's hooks, as in servers written in C."""
    if os.getpid() != _pid:
        with _noticing:
            if os.getpid() != _pid:
                _after_fork()


def _after_fork() -> None:
    global _pid, _forking

    _resume_threads()
    _forking = threading.RLock()

    # Only the forking thread exists in the child.
    if _thread.barrier:
        _barriers.intersection_update([weakref.ref(_thread.barrier)])
    else:
        _barriers.clear()

    for reset in after_fork:
        reset()

    for owner, in_child in list(_owners.items()):
        owner._lock = threading.RLock()
        if in_child is not None:
            in_child(owner)

    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_stop_threads, after_in_parent=_resume_threads, after_in_child=_after_fork
    )
