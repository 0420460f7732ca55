"""End a connection's open work when its DNS name moves to another cluster.

`_cluster/dns_pinning.py` notices the move. Here each call is pinned to one cluster, and the first call after a
move fails a transaction that has statements or locks, and the streams that have pages left. Otherwise a commit
could validate reads of the old cluster against the new one, and a stream could mix the rows of both.
"""

from __future__ import annotations

from typing import TypeVar

from pyrqlite._cluster.dns_pinning import ClusterMovedError
from pyrqlite._database.leases import release_locks
from pyrqlite._database.state.session import PendingWrite, Session
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._transaction.transaction import Status
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import OperationalError

T = TypeVar("T")


def on_one_cluster(session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Return `flow` so that it reaches only the cluster that the name leads to when it begins."""
    return flow if session.cluster.names is None else _follow(session, flow)


def release_own_locks(session: Session) -> Flow[None]:
    """Return `release_locks` for the cluster that the connection has used last. It waits for no resolver."""
    names, flow = session.names or session.cluster.names, release_locks(session)
    return flow if names is None else names.pinned(flow)


def _follow(session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Refresh the DNS name if that is due, handle a move, and run `flow` pinned to the current cluster."""
    cluster = session.cluster
    names = cluster.names
    assert names is not None
    if names.is_due():
        yield from names.check_if_due(session.options.deadline)
    if names.has_moved:
        names = cluster.current_names() or names
    if session.names is not None and session.names is not names:
        _leave(session)
    session.names = names
    return (yield from names.pinned(flow))


def _leave(session: EngineSession) -> None:
    """End what the connection has begun on the old cluster."""
    transaction = session.transaction
    if (
        transaction is not None
        and transaction.status is Status.ACTIVE
        and (not transaction.log.is_empty or transaction.lock.is_taken)
    ):
        transaction.fail(ClusterMovedError())
    for reference in [*session.streams]:
        if (batches := reference()) is not None and batches.may_see(None):
            batches.fail(
                OperationalError(
                    "the name of the cluster has moved to another one: run the query again"
                )
            )
    # The new cluster cannot tell whether the old one has applied a write.
    session.interrupted_writes = {
        caller: tuple(
            write if write.key and write.key.is_applied is not None else PendingWrite(None, None)
            for write in writes
        )
        for caller, writes in session.interrupted_writes.copy().items()
    }
