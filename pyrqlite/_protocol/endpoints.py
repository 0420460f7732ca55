"""The endpoints of rqlite that take SQL, with their parameters."""

from __future__ import annotations

from typing import NamedTuple


class Endpoint(NamedTuple):
    """Where statements are sent, and how the server has to run them."""

    path: str
    # Only RETURNING and EXPLAIN need the server's parser, which fails for some statements.
    is_parsed: bool = False
    # The server replaces clocks and random numbers. That damages statements, so the driver usually does it.
    is_rewritten: bool = False
    # All statements are applied or none, and all see one snapshot.
    is_transaction: bool = False
    # The read consistency, in lower case.
    level: str | None = None
    # How long ago a node must have heard from the leader, as a duration of Go.
    freshness: str | None = None
    # The data itself must be so fresh.
    is_strict: bool = False
    # The server answers at once, without results, and applies the statements later.
    is_queued: bool = False
    # It answers a queued write only when that is applied.
    waits: bool = False

    def parameters(self) -> dict[str, str | bool | None]:
        """Return the fields by the names that they have in a URL."""
        return {
            "blob_array": True,
            "norwrandom": not self.is_rewritten,
            "norwtime": not self.is_rewritten,
            "noparse": not (self.is_parsed or self.is_rewritten),
            "transaction": self.is_transaction,
            "level": self.level,
            "freshness": self.freshness,
            "freshness_strict": self.is_strict,
            "queue": self.is_queued,
            "wait": self.waits,
        }


EXECUTE = Endpoint("/db/execute")
EXECUTE_RETURNING = Endpoint("/db/execute", is_parsed=True)
QUERY = Endpoint("/db/query")
# Reads and writes together.
REQUEST = Endpoint("/db/request", is_parsed=True, is_transaction=True)
