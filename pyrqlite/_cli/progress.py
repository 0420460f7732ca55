"""Progress display on standard error for long-running commands."""

import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def step(title: str, unit: str = "B") -> Iterator[Callable[[int, int | None], None]]:
    """Show `title` and the elapsed time, and yield a `(done, total)` progress callback.

    If standard error is not a terminal, only the title is printed.
    """
    from tqdm import tqdm

    # tqdm would draw nothing on a terminal that reports no size.
    size = shutil.get_terminal_size()
    bar = tqdm(
        desc=title,
        unit=unit,
        unit_scale=True,
        bar_format="{desc} [{elapsed}]",
        disable=None,
        ncols=size.columns - 1,
        nrows=size.lines,
    )
    if bar.disable:
        print(f"{title} ...", file=sys.stderr, flush=True)

    ended = threading.Event()

    def advance(done: int, total: int | None) -> None:
        bar.n = done
        bar.total = total
        bar.bar_format = None  # switch from the timer to the default bar

    def draw() -> None:  # runs in a thread to keep the timer ticking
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
