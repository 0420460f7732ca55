"""Show on the standard error stream what a long command is doing."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def step(title: str) -> Iterator[Callable[[int, int | None], None]]:
    """Show a title and a clock. Yield a function that takes the bytes so far and the total, and draws a bar.

    Without a terminal there is only the title.
    """
    from tqdm import tqdm

    bar = tqdm(desc=title, unit="B", unit_scale=True, bar_format="{desc} [{elapsed}]", disable=None)
    if bar.disable:
        print(f"{title} ...", file=sys.stderr, flush=True)
    ended = threading.Event()

    def advance(done: int, total: int | None) -> None:
        bar.n, bar.total, bar.bar_format = done, total, None

    def draw() -> None:  # in a thread, so that the clock runs while the command waits
        while not ended.wait(0.2):
            bar.refresh()

    thread = threading.Thread(target=draw, daemon=True)
    thread.start()
    try:
        yield advance
    finally:
        ended.set()
        thread.join()
        bar.close()
