"""Keep an integrity check from reporting a sound full-text index as damaged.

FTS5 checks the index that the server's connection last read, and takes later writes for damage. Any
query of the table refreshes it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pyrqlite._protocol.messages import BatchResult, WireStatement
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow

_CHECKS = ("pragma_integrity_check", "pragma_quick_check")
_FTS5_TABLES = "SELECT name FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL TABLE %fts5%'"


def checks_integrity(query: Statement) -> bool:
    """Return whether a query reads pragma_integrity_check or pragma_quick_check."""
    if "_check" not in query.text.lower():
        return False
    return any(reference.name.folded in _CHECKS for reference in query.tree.walk(tree.TableRef))


def send_after_refresh(
    send: Callable[[Sequence[WireStatement]], Flow[BatchResult]],
    wire_statements: Sequence[WireStatement],
) -> Flow[BatchResult]:
    """Send statements after a query of each FTS5 table, and return only their results."""
    [tables] = (yield from send([_FTS5_TABLES])).results
    queries = [
        f"SELECT 1 FROM {quote_name(name)} WHERE rowid = 0" for [name] in tables.check().values
    ]

    batch_result = yield from send([*queries, *wire_statements])
    del batch_result.results[: len(queries)]
    return batch_result
