"""The thread that keeps the locks of a process while its program sleeps, computes or waits.

It is a thread for asyncio too: an event loop may be busy, or stopped between two calls. All transactions on one
database share it, and it looks only at those that it has seen before. So a short transaction costs nothing.
"""

from __future__ import annotations

import gc
import threading
import time
from dataclasses import replace

from pyrqlite import _clock
from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database.database import Database
from pyrqlite._database.holds import RENEWAL_SECONDS, renew_lease
from pyrqlite._database.lock_queue import LEASE
from pyrqlite._database.locks import answer_challenges, release_locks
from pyrqlite._database.mode import Mode
from pyrqlite._database.session import ConnectionState, Session
from pyrqlite._engine.moves import on_one_cluster
from pyrqlite._engine.session import EngineSession
from pyrqlite._logs import logger
from pyrqlite._runner import run
from pyrqlite._transport.io import Flow
from pyrqlite.options import Options

# Several rounds fit into the time that a waiter gives a challenge.
_ROUND_SECONDS = 0.5
_IDLE_SECONDS = 30.0
_TIMEOUT_SECONDS = 10.0
# The part of its time that the process may spend on the keeper's garbage collections.
_COLLECTION_PART = 0.01


def start_keeper(session: Session) -> None:
    """Start the thread for the database of this session, unless it runs."""
    queue = session.database.locks
    is_private = session.options.is_embedded and session.options.embedded_path is None
    if is_private or not queue.claim_keeper():  # no other process reaches a database in memory
        return
    arguments = (session.database, session.options)
    try:
        threading.Thread(target=_keep, args=arguments, name="pyrqlite locks", daemon=True).start()
    except RuntimeError as error:  # Python is exiting, and a function of `atexit` writes
        logger.debug("long transactions may lose their locks: %s", error)
        queue.retire_keeper(None)


def _keep(database: Database, options: Options) -> None:
    queue = database.locks
    options = replace(options, timeout=_TIMEOUT_SECONDS)
    session = EngineSession(database, database.cluster, options, ConnectionState(), Mode())
    known: set[str] = set()
    awaited: set[str] = set()
    next_collection = 0.0
    while not (_clock.wait(queue.closed, _ROUND_SECONDS) or queue.retire_keeper(_IDLE_SECONDS)):
        before, known = known, queue.holders() | queue.abandoned
        awaited_before, awaited = awaited, queue.awaited()
        if not (old := before & known):
            continue
        try:
            flow = on_one_cluster(session, keep_locks(session, old))
            is_challenged = run(flow, database.cluster.open_transport().send)
        except Exception as error:  # nobody would start another thread
            logger.debug("the locks were not kept in this round: %s", error)
            continue
        if (is_challenged or awaited & awaited_before) and time.monotonic() > next_collection:
            next_collection = _collect_garbage()


def _collect_garbage() -> float:
    """End the connections that only a reference cycle keeps, and return when to do that again, by monotonic().

    The traceback of an error makes such a cycle. A process that is idle, or waits for the lock, never collects it.
    """
    began = time.thread_time()
    if gc.isenabled():
        gc.collect()
    return time.monotonic() + (time.thread_time() - began) / _COLLECTION_PART


def keep_locks(session: Session, holders: set[str]) -> Flow[bool]:
    """Answer for those of these holders that live, and delete the tickets of the others.

    Also renew the lease of a migration. Returns whether another process may wait for one of them.
    """
    queue = session.database.locks
    for holder in holders:
        if not queue.is_alive(holder):
            queue.abandon(holder)
    if not queue.is_wanted(LEASE):
        return (yield from _keep_tickets(session, holders))
    yield from renew_lease(session)
    yield from with_deadline(_keep_tickets(session, holders), RENEWAL_SECONDS)
    return True


def _keep_tickets(session: Session, holders: set[str]) -> Flow[bool]:
    queue = session.database.locks
    kept = holders & queue.kept()
    is_challenged = bool(kept) and (yield from answer_challenges(session, kept))
    if holders & queue.abandoned:
        yield from release_locks(session)
    return is_challenged
