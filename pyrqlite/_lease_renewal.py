"""The thread that renews the leases of a process's locks while its program sleeps, computes or waits.

Waiters evict a lock whose heartbeats stop, so without this thread a long transaction would lose its locks.

It is a thread for asyncio too: an event loop may be busy, or stopped between two calls. All transactions on one
database share it. It renews only tickets that it saw in its previous round, so a short transaction costs nothing.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from contextlib import suppress
from time import monotonic

from pyrqlite import _monotonic
from pyrqlite._cluster.leader_probe import LEADER_READ
from pyrqlite._cluster.retry_policies import fail_if_unreachable
from pyrqlite._database.leases import HEARTBEAT_SECONDS
from pyrqlite._database.state.database import Database
from pyrqlite._database.state.lock_queue import Ticket
from pyrqlite._database.state.session import ConnectionState, Replica, Session
from pyrqlite._database.state.transaction_mode import Mode
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._engine.cluster_switch import on_one_cluster
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._fork_safety import start_thread
from pyrqlite._logging import logger
from pyrqlite._protocol.endpoints import EXECUTE, parameters_of
from pyrqlite._protocol.messages import WireStatement, dumps, parse_batch_result
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import (
    Flow,
    Request,
    RequestKind,
    Response,
    Send,
    SendAll,
    SendResult,
    Sleep,
)
from pyrqlite.errors import InternalError
from pyrqlite.node import Node
from pyrqlite.options import Options

_IDLE_SECONDS = 30.0
# How long a heartbeat may still reach the leader, although the thread no longer waits for its response.
_TIMEOUT_SECONDS = 5.0
# A leader that answers a read in this time is only slow. Reads do not wait for the Raft log.
_READ_SECONDS = 0.25


def start_lease_renewal(session: Session) -> None:
    """Start the thread for the database of this session, unless it runs."""
    queue = session.database.locks
    is_private = session.options.is_embedded and session.options.embedded_path is None
    if is_private or not queue.claim_renewal():  # no other process reaches a database in memory
        return
    is_started = False
    try:
        is_started = start_thread(
            "pyrqlite locks", _renew_leases, session.database, session.options
        )
    finally:
        if not is_started:  # also after an interrupt, so that the next lock tries again
            queue.retire_renewal(None)
            logger.debug("long transactions may lose their locks: no thread can be started")


def _renew_leases(database: Database[Replica], options: Options) -> None:
    queue = database.locks
    session = EngineSession(database, database.cluster, options, ConnectionState(), Mode())
    known: set[Ticket] = set()
    had_forgotten, delay = False, HEARTBEAT_SECONDS
    while not (_monotonic.wait(queue.closed, delay) or queue.retire_renewal(_IDLE_SECONDS)):
        began, before, known = monotonic(), known, {*queue.tickets()}
        try:
            if before & known or (had_forgotten and queue.has_forgotten):
                flow = on_one_cluster(session, send_heartbeat(session, before & known))
                with fail_if_unreachable():
                    run(flow, database.cluster.open_transport().send)
        except Exception as error:  # nobody would start another thread
            logger.debug("the locks were not kept in this round: %s", error)
        had_forgotten = queue.has_forgotten
        delay = max(began + HEARTBEAT_SECONDS - monotonic(), 0.0)


def send_heartbeat(session: Session, known: Set[Ticket]) -> Flow[None]:
    """Send a heartbeat for the `known` tickets that hold a lock, and delete the released ones on the server.

    The last released tickets of the process are deleted each time, since a restore may have brought some back.
    """
    queue = session.database.locks
    for ticket in known:
        if not ticket.is_alive():
            queue.leave(ticket)
    kept = [each.id for each in known if each.is_renewed and each.first_since is not None]
    had_forgotten = queue.has_forgotten
    if not (kept or had_forgotten):
        return
    if (
        yield from _send(
            session, [lock_tickets.heartbeat(kept), queue.forget(), lock_tickets.SET_LOCK_COUNTER]
        )
    ):
        queue.record_response()
    else:
        queue.has_forgotten |= had_forgotten


def _send(session: Session, wire_statements: Sequence[WireStatement]) -> Flow[bool]:
    """Send statements, and return whether they arrived.

    They go to the leader, and after HEARTBEAT_SECONDS to all other nodes, which forward them. The
    usual failover would
    not do: it takes longer to detect a frozen leader than waiters need to evict a ticket at the new one. And a
    leader that is only slow must not count as failed for the other requests of the process.

    A slow leader gets a pause in place of the copies. Each copy would be one more Raft entry, so with many holders
    it would get slower still. The statements are in its log ahead of any later eviction.
    """
    kind, nodes = RequestKind.REPEATABLE_WRITE, session.cluster.nodes
    body, parameters = dumps(wire_statements), parameters_of(EXECUTE)
    request = Request("POST", EXECUTE.path, body, kind, _TIMEOUT_SECONDS, parameters)
    # Requests that wait for a slow leader must not use up the sockets of the program.
    request = request._replace(has_own_socket=True)
    first = nodes.choose(kind) if nodes.proxy is None else nodes.proxy.node
    results = yield SendAll([Send(first, request)], HEARTBEAT_SECONDS, _has_arrived)
    if _has_arrived(results):
        return True
    # Behind a load balancer, the read may reach another node than the statements did.
    if not results and nodes.proxy is None and (yield from _still_leads(first)):
        yield Sleep(HEARTBEAT_SECONDS)
        return False
    sends = [Send(each, request) for each in nodes.known if each != first]
    return bool(sends) and _has_arrived((yield SendAll(sends, HEARTBEAT_SECONDS, _has_arrived)))


def _still_leads(node: Node) -> Flow[bool]:
    read = Send(node, LEADER_READ._replace(has_own_socket=True))
    return _has_arrived((yield SendAll([read], _READ_SECONDS, _has_arrived)))


def _has_arrived(results: Sequence[SendResult]) -> bool:
    for _, outcome, _ in results:
        if isinstance(outcome, Response) and outcome.status == 200:
            with suppress(InternalError):  # it is not an answer of rqlite
                if parse_batch_result(outcome.body).error is None:
                    return True
    return False
