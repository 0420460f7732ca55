"""The thread that keeps a local file usable while reads want it, so that none of them waits for the leader.

It is a thread for asyncio too: an event loop may be busy, or stopped between two calls.
"""

from __future__ import annotations

import threading
from time import monotonic

from pyrqlite._database.database import Database
from pyrqlite._database.local.file_freshness import FileFreshness
from pyrqlite._database.local.read import poll
from pyrqlite._database.mode import Mode
from pyrqlite._database.session import ConnectionState, Session
from pyrqlite._engine.moves import on_one_cluster
from pyrqlite._engine.session import EngineSession
from pyrqlite._logs import logger
from pyrqlite._runner import run
from pyrqlite.options import Options

# It outlives its connections: many programs open one for each request.
_IDLE_SECONDS = 60.0


def start_poller(session: Session) -> None:
    """Start the thread for the file of this session, unless it runs."""
    local = session.database.local
    if local is None or not local.claim_poller():
        return
    arguments = (session.database, local, session.options)
    try:
        threading.Thread(target=_poll, args=arguments, name="pyrqlite file", daemon=True).start()
    except RuntimeError as error:  # Python is exiting, and a function of `atexit` reads
        logger.debug("reads have to ask for the leader's clock: %s", error)
        local.retire_poller()


def _poll(database: Database, local: FileFreshness, options: Options) -> None:
    session = EngineSession(database, database.cluster, options, ConnectionState(), Mode())
    began = used_at = monotonic()
    while not local.closed.wait(max(began + local.poll_seconds - monotonic(), 0.0)):
        began = monotonic()
        if local.is_used:
            local.is_used, used_at = False, began
        elif began - used_at > _IDLE_SECONDS:
            break
        try:
            flow = on_one_cluster(session, poll(session, local))
            run(flow, database.cluster.open_transport().send)
        except Exception as error:  # the next round may succeed, and until then the nodes answer
            logger.debug("the local file was not kept fresh in this round: %s", error)
    local.retire_poller()
