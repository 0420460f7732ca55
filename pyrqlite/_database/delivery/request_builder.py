"""Build a multi-statement request and track the index of each result.

Many statements are optional, which makes hard-coded indexes error-prone.
"""

from collections.abc import Iterable

from pyrqlite._protocol.messages import WireStatement


class SqlRequest:
    """A list of statements that tells callers where to find their results in the response.

    >>> request = SqlRequest()
    >>> request.add("SELECT count(*) FROM account")
    0
    >>> request.extend(["SELECT 1", "SELECT 2"])
    slice(1, 3, None)
    """

    __slots__ = ("wire_statements",)

    def __init__(self) -> None:
        self.wire_statements: list[WireStatement] = []

    def add(self, wire_statement: WireStatement) -> int:
        """Append a statement, and return the index of its result."""
        self.wire_statements.append(wire_statement)
        return len(self.wire_statements) - 1

    def extend(self, wire_statements: Iterable[WireStatement]) -> slice:
        """Append statements and return the slice that selects their results.

        If the request stops at an error, the slice may select fewer results or none.
        """
        start = len(self.wire_statements)
        self.wire_statements += wire_statements
        return slice(start, len(self.wire_statements))
