"""Build a request of several statements, and remember the index of each result.

Many statements are optional, so indexes that were counted by hand would easily pick the wrong result.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyrqlite._protocol.messages import Item


class SqlRequest:
    """Collects statements, so that nobody has to count the results before its own.

    keys = request.add(key_query)
    results = (yield from send_query(session, request.items)).results
    rows = results[keys].values
    """

    __slots__ = ("items",)

    def __init__(self) -> None:
        self.items: list[Item] = []

    def add(self, item: Item) -> int:
        """Append a statement, and return the index of its result."""
        self.items.append(item)
        return len(self.items) - 1

    def extend(self, items: Iterable[Item]) -> slice:
        """Append statements, and return the slice of their results. After an error it may be short or empty."""
        start = len(self.items)
        self.items += items
        return slice(start, len(self.items))
