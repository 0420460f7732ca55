"""Start the driver's background threads, which are greenlets under gevent."""

import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any

from pyrqlite._runtime.context import uses_gevent
from pyrqlite._runtime.fork_safety import after_fork

_greenlets: weakref.WeakSet[Any] = weakref.WeakSet()


def start_thread(name: str, function: Callable[..., object], *arguments: object) -> bool:
    """Start a daemon thread. Return False if the process is exiting or at its thread limit."""
    if sys.is_finalizing():  # in a `__del__`, where a greenlet would never run
        return False

    if uses_gevent():
        # A patched Thread would print a KeyError when it is killed in a child.
        def run() -> None:
            threading.current_thread().name = name
            function(*arguments)

        _greenlets.add(sys.modules["gevent"].spawn(run))
        return True

    try:
        threading.Thread(target=function, args=arguments, name=name, daemon=True).start()
    except RuntimeError:
        return False
    return True


def yield_to_greenlets() -> None:
    """Let gevent run its other greenlets."""
    sys.modules["gevent"].sleep(0.001)  # with 0, gevent may skip its sockets and timers


def _kill_greenlets() -> None:
    """Unlike threads, greenlets would keep running in a forked child."""
    while _greenlets:
        _greenlets.pop().kill(block=False)


after_fork.append(_kill_greenlets)
