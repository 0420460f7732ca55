"""Build a request of several statements, and remember the index of each result.

Many statements are optional, so indexes that were counted by hand would easily pick the wrong result.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyrqlite._protocol.messages import WireStatement


class SqlRequest:
    """Collects statements, so that nobody has to count the results before its own.

    keys = request.add(key_query)
    results = (yield from send_query(session, request.items)).results
    rows = results[keys].values
    """

    __slots__ = ("wire_statements",)

    def __init__(self) -> None:
        self.wire_statements: list[WireStatement] = []

    def add(self, wire_statement: WireStatement) -> int:
        """Append a statement, and return the index of its result."""
        self.wire_statements.append(wire_statement)
        return len(self.wire_statements) - 1

    def extend(self, wire_statements: Iterable[WireStatement]) -> slice:
        """Append statements, and return the slice of their results. After an error it may be short or empty."""
        start = len(self.wire_statements)
        self.wire_statements += wire_statements
        return slice(start, len(self.wire_statements))
