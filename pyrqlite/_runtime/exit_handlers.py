"""Clean up after all `atexit` handlers, which may still commit under the process's locks."""

import atexit
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import cache

at_exit: list[Callable[[], None]] = []  # the last one runs first


class _AfterAllHandlers:
    """No handler can ask to run last, but `atexit` releases them only once all have run."""

    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            for clean_up in reversed(at_exit):
                clean_up()


@cache
def register_in(process: int) -> None:
    """Register the cleanup once. A child of `multiprocessing` drops the handlers it inherits."""
    atexit.register(_AfterAllHandlers())


def before_sigterm(callback: Callable[[], None]) -> None:
    """Run `callback` before SIGTERM ends the process, which skips all `atexit` handlers."""

    def handle(*_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        try:
            callback()
        finally:
            signal.raise_signal(signal.SIGTERM)

    if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        with suppress(ValueError):  # only the main thread can set a handler
            signal.signal(signal.SIGTERM, handle)


register_in(os.getpid())
