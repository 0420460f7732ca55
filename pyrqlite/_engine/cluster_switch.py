"""Abort a connection's transaction when its DNS name moves to another cluster.

`_cluster/dns_pinning.py` detects the move, and this module pins each call to a single cluster. The
first call after a move aborts any transaction that has run statements or holds locks. Otherwise, a
commit could validate reads from the old cluster against the new cluster.
"""

from pyrqlite._cluster.dns_pinning import ClusterMovedError
from pyrqlite._database.leases import release_locks
from pyrqlite._database.state.session import PendingWrite, Session
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._transaction.transaction import Status
from pyrqlite._transport.sans_io import Flow


def on_one_cluster[T](session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Pin `flow` to the cluster that the DNS name resolves to when the flow starts."""
    if session.cluster.names is None:
        return flow
    return _resolve_and_run(session, flow)


def release_own_locks(session: Session) -> Flow[None]:
    """Release the connection's locks on the cluster it last used, without a DNS lookup."""
    names = session.names or session.cluster.names
    flow = release_locks(session)
    if names is None:
        return flow
    return names.pinned(flow)


def _resolve_and_run[T](session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Resolve the DNS name if a check is due, then run `flow` pinned to the current cluster."""
    cluster = session.cluster
    names = cluster.names
    assert names is not None

    if names.is_due():
        yield from names.check_if_due(session.options.deadline)
    if names.has_moved:
        names = cluster.current_names() or names

    if session.names is not None and session.names is not names:
        _abort_open_work(session)
    session.names = names
    return (yield from names.pinned(flow))


def _abort_open_work(session: EngineSession) -> None:
    """Abort the transaction that was started on the old cluster."""
    transaction = session.transaction
    if (
        transaction is not None
        and transaction.status is Status.ACTIVE
        and (not transaction.log.is_empty or transaction.lock.is_taken)
    ):
        transaction.fail(ClusterMovedError())

    # The new cluster cannot confirm whether an interrupted write was applied on the old cluster.
    interrupted_writes = {}
    for caller, writes in session.interrupted_writes.copy().items():
        outcomes = []
        for write in writes:
            if write.idempotency_key and write.idempotency_key.is_applied is not None:
                outcomes.append(write)
            else:
                outcomes.append(PendingWrite(None, None))
        interrupted_writes[caller] = tuple(outcomes)
    session.interrupted_writes = interrupted_writes
