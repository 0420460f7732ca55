"""Random choices that hypothesis can shrink."""

from collections.abc import Callable, Sequence
from typing import Protocol

from hypothesis import strategies as st


class Choices(Protocol):
    """A source of random integers for data generators."""

    def below(self, limit: int) -> int:
        """A number from 0 to limit - 1."""


class Chooser:
    """Makes random choices. List the simplest option first, because shrinking prefers it."""

    def __init__(self, below: Callable[[int], int]) -> None:
        self.below = below

    def one[T](self, things: Sequence[T]) -> T:
        return things[self.below(len(things))]

    def chance(self, percent: int) -> bool:
        return self.below(100) >= 100 - percent

    def between(self, least: int, maximum: int) -> int:
        return least + self.below(maximum - least + 1)

    def some[T](self, things: Sequence[T], least: int, maximum: int) -> list[T]:
        """Pick between `least` and `maximum` items, with replacement."""
        return [self.one(things) for _ in range(self.between(least, maximum))]


@st.composite
def choosers(draw: st.DrawFn) -> Chooser:
    """A Hypothesis strategy for `Chooser` objects."""
    return Chooser(lambda limit: draw(st.integers(0, limit - 1)))
