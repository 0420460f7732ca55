"""Send the requests for a lease, which must work whatever other clients are doing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from pyrqlite._database.delivery.send import send_statements
from pyrqlite._protocol.endpoints import EXECUTE, QUERY
from pyrqlite._transport.sans_io import RequestKind

if TYPE_CHECKING:
    from pyrqlite.connection import Connection


def read_beside_writes(connection: Connection[Any], query: str, timeout: float) -> list[Any]:
    """Return a query's rows from a leader that a quorum has just confirmed.

    The query does not wait long for a write in progress, even one from this process. Its values are
    those of rqlite's JSON. `timeout` is in seconds, and applies to each attempt.
    """
    endpoint = QUERY._replace(level="linearizable", fallback_level="weak")
    flow = send_statements(
        connection._session, endpoint, [query], timeout, RequestKind.READ, needs_own_writes=False
    )
    [result] = connection._run(flow).results
    return list(result.check().values)


def write_beside_locks(
    connection: Connection[Any], statements: Sequence[list[Any]], timeout: float
) -> None:
    """Send writes that ignore the database lock. Each is a list of its SQL and its parameters.

    They may be applied twice, and transactions do not notice them, so they must use only a table of
    their own. `timeout` is in seconds, and applies to each attempt.
    """
    kind = RequestKind.REPEATABLE_WRITE
    flow = send_statements(connection._session, EXECUTE, statements, timeout, kind)
    for result in connection._run(flow).results:
        result.check()
