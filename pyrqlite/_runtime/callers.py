"""Identify the asyncio task, thread or greenlet that makes a call.

gevent gives each greenlet a thread object, but that object is not an instance of the patched
`threading.Thread`, and its `is_alive` is never false. This module relies on neither.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeGuard

if TYPE_CHECKING:
    from asyncio import Task

type Caller = "Task[Any] | threading.Thread"


def current_caller() -> Caller:
    """Return the current asyncio task, or the current thread or greenlet if there is no task."""
    if (asyncio := sys.modules.get("asyncio")) is not None:
        with suppress(RuntimeError):  # no running event loop
            return asyncio.current_task() or threading.current_thread()
    return threading.current_thread()


def _is_task(caller: Caller) -> TypeGuard[Task[Any]]:
    asyncio = sys.modules.get("asyncio")
    return asyncio is not None and bool(asyncio.isfuture(caller))


def describe_caller(caller: Any) -> str:
    """Return a phrase for the log, such as "thread 'worker-1'"."""
    if _is_task(caller):
        return f"task {caller.get_name()!r}"
    return f"thread {caller.name!r}"


def finished_callers(callers: Iterable[Caller]) -> list[Caller]:
    """Return those of the `callers` that have finished."""
    running_threads = set(threading.enumerate())

    finished: list[Caller] = []
    for caller in callers:
        if _is_task(caller):
            if caller.done():
                finished.append(caller)
        elif caller not in running_threads:
            finished.append(caller)
    return finished
