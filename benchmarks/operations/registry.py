"""The list of operations, and the database on which this process runs them.

An operation is a generator function that takes a size. It prepares its data, yields, and then does
the work to be timed. It may return a value, which must be the same on both databases.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from pathlib import Path

type Steps = Generator[None, None, object]
type Operation = Callable[[int], Steps]

# Each operation with its small size, by name. They run in this order.
OPERATIONS: dict[str, tuple[Operation, int]] = {}


@dataclass
class Target:
    """The database of this process, the checkout of its driver, and a folder for its files."""

    url: str = ""
    tree: Path = Path()
    folder: Path = Path()

    @property
    def is_postgres(self) -> bool:
        return self.url.startswith("postgresql:")


target = Target()


def operation(size: int) -> Callable[[Operation], Operation]:
    """Return a decorator that registers an operation with its small size."""

    def register(function: Operation) -> Operation:
        OPERATIONS[function.__name__] = function, size
        return function

    return register
