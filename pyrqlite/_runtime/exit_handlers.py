"""Clean up after the application's `atexit` handlers, which may still commit.

Handlers run in reverse order, so the package registers this one as soon as it is imported.
"""

import atexit
import os
from collections.abc import Callable

at_exit: list[Callable[[], None]] = []  # the last one runs first
_registered_in: int | None = None


def register_in_process() -> None:
    """Register the handler, also in a child of `multiprocessing`, which drops those it inherits."""
    global _registered_in

    if _registered_in != os.getpid():
        _registered_in = os.getpid()
        atexit.register(_run)


def _run() -> None:
    for clean_up in reversed(at_exit):
        clean_up()


register_in_process()
