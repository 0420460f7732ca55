"""Clean up after all `atexit` handlers, which may still commit under the process's locks."""

import atexit
import os
from collections.abc import Callable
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


register_in(os.getpid())
