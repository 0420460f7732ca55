"""The endpoints of rqlite that take SQL, with their URL parameters.

An `Endpoint` is a hashable description of how the server has to run statements. Its defaults differ from
rqlite's on purpose: otherwise the server would parse and rewrite each statement, which damages some, and would
return blobs as base64, which looks like text.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

# The PRAGMAs that a request sets before its transaction, and resets after it.
Pragmas = frozenset[str]
NO_PRAGMAS: Pragmas = frozenset()
FOREIGN_KEYS_OFF, RECURSIVE_TRIGGERS = "foreign_keys = OFF", "recursive_triggers = ON"
# Each ALTER TABLE that needs this one sets it for itself. The request resets it in case that statement fails.
LEGACY_ALTER = "legacy_alter_table = ON"


class Endpoint(NamedTuple):
    """Where statements are sent, and how the server has to run them."""

    path: str
    # Only RETURNING and EXPLAIN need the server's parser, which fails for some statements.
    is_parsed: bool = False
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
    # The server answers a queued write only when that is applied.
    waits: bool = False
    # These are no parameters of the URL: see `chained_transactions.py`.
    pragmas: Pragmas = NO_PRAGMAS


def parameters_of(endpoint: Endpoint) -> Mapping[str, str | bool]:
    """Return the fields that are set, by the names that they have in a URL."""
    fields: dict[str, str | bool | None] = {
        "blob_array": True,
        # The server's own replacement of clocks and random numbers damages statements, so the driver does that.
        "norwrandom": True,
        "norwtime": True,
        "noparse": not endpoint.is_parsed,
        "transaction": endpoint.is_transaction,
        "level": endpoint.level,
        # The default is 10 s. After this time the driver reads at the level strong.
        "linearizable_timeout": "500ms" if endpoint.level == "linearizable" else None,
        "freshness": endpoint.freshness,
        "freshness_strict": endpoint.is_strict,
        "queue": endpoint.is_queued,
        "wait": endpoint.waits,
    }
    return {name: value for name, value in fields.items() if value}


@lru_cache(64)
def as_transaction(endpoint: Endpoint) -> Endpoint:
    """Return the endpoint with `is_transaction`."""
    return endpoint._replace(is_transaction=True)


@lru_cache(8)
def query_endpoint(level: str, is_transaction: bool) -> Endpoint:
    """Return the endpoint for queries at this level."""
    return QUERY._replace(level=level, is_transaction=is_transaction)


EXECUTE = Endpoint("/db/execute")
EXECUTE_RETURNING = Endpoint("/db/execute", is_parsed=True)
QUERY = Endpoint("/db/query")
# Reads and writes together.
REQUEST = Endpoint("/db/request", is_parsed=True, is_transaction=True)
