"""Lower the limits on the rows that a transaction fetches, so that small tables count as large."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from pyrqlite._transaction.workspace import predicate_queries


@contextmanager
def fetch_limits(
    rows: int, request_rows: int = predicate_queries._REQUEST_LIMITS.rows
) -> Iterator[None]:
    """Fetch at most `rows` rows for a predicate, and `request_rows` in a request."""
    with mock.patch.multiple(
        predicate_queries,
        _PREDICATE_LIMITS=predicate_queries._PREDICATE_LIMITS._replace(rows=rows),
        _REQUEST_LIMITS=predicate_queries._REQUEST_LIMITS._replace(rows=request_rows),
    ):
        predicate_queries.limits_for.cache_clear()
        try:
            yield
        finally:
            predicate_queries.limits_for.cache_clear()
