"""What a forked process must not take over from its parent: locks that are held, sockets, open transactions."""

from __future__ import annotations

import functools
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import nullcontext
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


_pid = os.getpid()
_noticing = threading.Lock()


def notice_fork() -> None:
    """Catch up on a fork that has not run Python's hooks, as those of servers written in C may do."""
    if os.getpid() != _pid:
        with _noticing:
            if os.getpid() != _pid:
                _after_fork()


def _after_fork() -> None:
    global _pid
    for owner, in_child in list(_owners.items()):
        owner._lock = threading.RLock()
        if in_child is not None:
            in_child(owner)
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
