"""Let a transaction that the program has begun keep one snapshot of the replica.

SQLAlchemy sends no BEGIN, so to the driver `engine.begin()` and `Session.begin()` look like the transactions that
begin by themselves. Those may last as long as the program, and have to see new rows.
"""

from __future__ import annotations

import functools
from typing import Any
from weakref import WeakSet

from sqlalchemy import Connection, RootTransaction, event
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from pyrqlite import hooks

_begun_by_sessions: WeakSet[RootTransaction] = WeakSet()


@functools.cache  # not at the import, since a listener slows down all sessions a little
def watch_sessions() -> None:
    """From now on, note which transactions belong to a `Session.begin()`."""
    event.listen(Session, "after_begin", _record_origin)


def _record_origin(_: Session, transaction: SessionTransaction, connection: Connection) -> None:
    root = connection.get_transaction()
    if root is not None and transaction.origin is SessionTransactionOrigin.BEGIN:
        _begun_by_sessions.add(root)


def keep_snapshot_if_begun(connection: Connection) -> None:
    """Before a statement, tell the driver if the program has begun the transaction."""
    root = connection.get_transaction()
    if root is not None and (
        connection._trans_context_manager is root or root in _begun_by_sessions
    ):
        driver: Any = connection.connection.driver_connection
        hooks.keep_snapshot(driver)
