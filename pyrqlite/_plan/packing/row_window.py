"""Indexed access to a large, lazily decoded result, optimized for sequential reads."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

_WINDOW_ROWS = 500


class RowWindow(Sequence[tuple[Any, ...]]):
    """A view of `rows` that keeps only the most recently accessed range of rows in memory.

    Packed rows can only be decoded forwards. If the caller moves back to a row before the window,
    all rows are decoded and kept, so that scrolling does not take quadratic time. Slices must not
    have a step.
    """

    def __init__(self, rows: Sequence[tuple[Any, ...]]) -> None:
        self._rows = rows
        self._count = len(rows)
        self._start = 0
        self._stop = 0
        self._window: list[tuple[Any, ...]] = []
        self._rest: Iterator[tuple[Any, ...]] | None = None  # the rows after the window

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return iter(self._rows)

    def __getitem__(self, index: Any) -> Any:
        if type(index) is slice:
            start, stop, _ = index.indices(self._count)
            if start >= stop:
                return []
            if start < self._start or stop > self._stop:
                self._move(start, stop)
            return self._window[start - self._start : stop - self._start]

        if not self._start <= index < self._stop:
            index = range(self._count)[index]  # resolves a negative index, or raises IndexError
            self._move(index, index + 1)
        return self._window[index - self._start]

    def _move(self, start: int, stop: int) -> None:
        """Make the window include the rows from `start` up to `stop`."""
        # An interrupt would leave the iterator at an unknown row, so clear `_rest` now and set it
        # again only on success.
        rest = self._rest
        self._rest = None

        if start < self._start:
            start = 0
            window = list(self._rows)
            rest = None
        else:
            rest = rest or islice(self._rows, self._stop, None)
            skipped = max(start - self._stop, 0)
            missing = max(stop - self._stop, 0)
            window = self._window[start - self._start :]
            window += islice(rest, skipped, missing + _WINDOW_ROWS)

        stop = start + len(window)

        # Use one statement, so that an interrupt cannot separate the window from its bounds.
        self._start, self._stop, self._window = start, stop, window
        self._rest = rest
