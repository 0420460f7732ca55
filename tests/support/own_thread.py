"""Keep a test from changing the state of the thread that runs the other tests."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from typing import ParamSpec

P = ParamSpec("P")


def in_own_thread(test: Callable[P, None]) -> Callable[P, None]:
    """Run `test` in a new thread.

    A trace function can raise where a signal handler cannot, such as at the start of a `finally`
    clause. This can leave `sys.exception()` or a context variable set for the life of the thread.
    """

    @wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(test, *args, **kwargs).result()

    return run
