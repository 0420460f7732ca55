"""Write through rqlite's write queue, which bypasses the driver's locks and assertions."""

from typing import Any

from pyrqlite._database.writes.autocommit import wait_for_queue
from pyrqlite._runner import run


def write_by_queue(connection: Any, sql: str, values: Any = ()) -> Any:
    """Queue a write, wait until the node has processed it, and return its cursor."""
    cursor, session = connection.execute(sql, values, queue=True), connection._session
    run(wait_for_queue(session, 30), session.cluster.open_transport().send)
    return cursor
