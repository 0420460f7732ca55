"""Join any number of SQL expressions with an operator.

SQLite parses `a AND b AND c` into a tree with one level for each term, and limits its depth to 1,000
(https://sqlite.org/limits.html#max_expr_depth). A table may have 2,000 columns.
"""

from collections.abc import Iterable

# Far below the limit, because SQLite adds up the depths of nested subqueries.
_MAX_TERMS = 50


def join_terms(operator: str, terms: Iterable[str]) -> str:
    """Return `operator.join(terms)`, with long chains grouped in parentheses. The operator must be associative."""
    parts = list(terms)
    while len(parts) > _MAX_TERMS:
        starts = range(0, len(parts), _MAX_TERMS)
        groups = [parts[start : start + _MAX_TERMS] for start in starts]
        parts = [f"({operator.join(group)})" for group in groups]
    return operator.join(parts)
