"""Join any number of SQL expressions with an operator.

SQLite parses `a AND b AND c` into a tree with one level for each term, and limits its depth to 1,000
(https://sqlite.org/limits.html#max_expr_depth). A table may have 2,000 columns.
"""

from collections.abc import Iterable
from itertools import batched

# Far below the limit, because SQLite adds up the depths of nested subqueries.
_MAX_TERMS = 50


def join_terms(operator: str, terms: Iterable[str]) -> str:
    """Return `operator.join(terms)`, with long chains grouped in parentheses. The operator must be associative."""
    parts = list(terms)
    while len(parts) > _MAX_TERMS:
        parts = [f"({operator.join(group)})" for group in batched(parts, _MAX_TERMS)]
    return operator.join(parts)
