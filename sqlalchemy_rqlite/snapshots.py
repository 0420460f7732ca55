"""Make explicit transactions read from a single replica snapshot.

SQLAlchemy sends no BEGIN, so the driver cannot distinguish `engine.begin()` and `Session.begin()`
from autobegin. An autobegin transaction may stay open indefinitely and must keep seeing new rows.
"""

import functools
from typing import Any
from weakref import WeakSet

from sqlalchemy import Connection, RootTransaction, event
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from pyrqlite.hooks import transaction_hooks

_begun_by_sessions: WeakSet[RootTransaction] = WeakSet()


@functools.cache  # register on first use, because the listener adds overhead to every session
def watch_sessions() -> None:
    """Start tracking which transactions are opened by `Session.begin()`."""
    event.listen(Session, "after_begin", _record_origin)


def _record_origin(_: Session, transaction: SessionTransaction, connection: Connection) -> None:
    root = connection.get_transaction()
    if root is not None and transaction.origin is SessionTransactionOrigin.BEGIN:
        _begun_by_sessions.add(root)


def keep_snapshot_if_begun(connection: Connection) -> None:
    """Make the transaction read from one replica snapshot if the application began it explicitly.

    Call this before each statement.
    """
    root = connection.get_transaction()
    if root is None:
        return

    if connection._trans_context_manager is root or root in _begun_by_sessions:
        driver: Any = connection.connection.driver_connection
        transaction_hooks.keep_snapshot(driver)
