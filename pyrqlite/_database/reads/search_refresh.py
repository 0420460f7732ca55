"""Keep an integrity check from reporting a sound full-text index as damaged.

FTS5 checks the index that the server's connection last read, and takes later writes for damage. Any
query of the table refreshes it.
"""

from collections.abc import Callable, Sequence

from pyrqlite._protocol.messages import BatchResult, WireStatement
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._transport.sans_io import Flow

_FTS5_TABLES = "SELECT name FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL TABLE %fts5%'"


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
