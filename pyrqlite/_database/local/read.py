"""Answer reads from the file of a node on this machine, if there is one and it is up to date."""

from __future__ import annotations

import json
import os
import secrets
from time import monotonic

from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database import versions
from pyrqlite._database.local.file_freshness import FileFreshness
from pyrqlite._database.local.node_file import LeaderState, NodeFile
from pyrqlite._database.session import CallOptions, Outcome, Session, send_query, send_repeatable
from pyrqlite._database.snapshot import Snapshot
from pyrqlite._logs import logger
from pyrqlite._plan.regions import ANYTHING
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY
from pyrqlite._sql.statement import Query
from pyrqlite._transport.io import (
    Flow,
    Request,
    RequestKind,
    Send,
    SendAll,
    SendResult,
    TransportError,
)
from pyrqlite.errors import Error, InterfaceError

# A read must not wait for a cluster without a leader.
_SECONDS = 0.5
_PAUSE_SECONDS = 1.0
_SEARCH_SECONDS = 10.0
_PATH = Request("GET", "/status", None, RequestKind.ADMIN, _SECONDS, {"key": "store.sqlite3.path"})


def read_local(
    session: Session,
    local: FileFreshness,
    query: Query,
    options: CallOptions,
    snapshot: Snapshot | None,
) -> Outcome | None:
    """Return the rows of a query from the local file; None if that cannot answer it now."""
    file = local.file
    columns = None if file is None else file.columns_of(query)
    if file is None or columns is None or not local.knows_clock():
        return None
    overridden = session.database.capabilities.overridden
    if overridden and file.may_use(query, overridden):
        return None
    time = session.database.clock.latest
    known = LeaderState(
        local.database, time if options.at_least is None else max(time, options.at_least)
    )
    if snapshot is None:
        found = file.read(query, columns, known)
    else:
        found = file.read(query, columns, known, snapshot.access, snapshot.fetches)
    if found is None:
        return None
    if snapshot is not None:
        snapshot.results, snapshot.times = found.results, found.times
    return Outcome(columns, found.rows, len(found.rows))


def refresh_local(session: Session, local: FileFreshness, query: Query) -> Flow[bool]:
    """Find the file and ask the leader for its clock, if a query needs that. Return whether it did."""
    file = local.file or (yield from _find_file(session, local))
    if file is None or file.columns_of(query) is None or local.knows_clock():
        return False
    yield from _ask_clock(session, local)
    return True


def options_after(session: Session, options: CallOptions) -> CallOptions:
    """Return how to read at a node, so that the rows are not older than what the local file has shown.

    At the level weak a new leader may answer before it has applied all writes.
    """
    local, clock = session.database.local, session.database.clock
    if local is not None and local.file is not None and options.level in (None, "weak"):
        times = local.file.times([ANYTHING, versions.DATABASE])
        if times is not None and local.is_same and times[versions.DATABASE] == local.database:
            clock.record(times[ANYTHING])
        elif local.file.answers:  # nobody knows the latest time that the file has shown
            options = options.replace(level="linearizable")
    if options.read_kind.led:
        options = options.replace(at_least=max(clock.latest, options.at_least or 0))
    return options


def _find_file(session: Session, local: FileFreshness) -> Flow[NodeFile | None]:
    """Ask all nodes for the paths of their files, and open the one that this machine has.

    If it belongs to another node after all, its clock or its number shows that.
    """
    if local.is_paused:
        return None
    local.pause(_SEARCH_SECONDS)
    sends = [Send(node, _PATH) for node in session.cluster.nodes.known]
    results: list[SendResult] = yield SendAll(sends, _SECONDS, lambda results: False)
    for result in results:
        if not isinstance(result.outcome, TransportError) and result.outcome.status == 200:
            path = json.loads(result.outcome.body)
            if isinstance(path, str) and os.path.isabs(path) and os.path.exists(path):
                try:
                    return local.open(path)
                except InterfaceError as error:
                    logger.warning("reads go to the nodes: %s", error)
    return None


def _ask_clock(session: Session, local: FileFreshness) -> Flow[None]:
    """Ask the leader for its clock and the number of its database, which gets one if it has none.

    Meanwhile the reads of other threads go to the nodes. If the leader does not answer, all do so for a second.
    """
    if local.is_paused:
        return
    local.pause(_PAUSE_SECONDS)
    state, asked_at, latest = local.state, monotonic(), session.database.clock.latest
    try:
        number, time = yield from with_deadline(_leader_clock(session), _SECONDS)
    except (Error, TransportError) as error:
        logger.debug("reads go to the nodes, since the leader's clock is not known: %s", error)
        return
    if time < latest:
        return  # another program has loaded a backup: until the next write, an old file looks newer
    session.database.clock.record(time)
    local.record_clock(state, asked_at, number)


def _leader_clock(session: Session) -> Flow[tuple[int, int]]:
    for _ in range(2):
        capabilities = session.database.capabilities
        asked = [CAPABILITIES_QUERY] if capabilities.sqlite_version is None else []
        answer = yield from send_query(
            session, [versions.DATABASE_AND_CLOCK, *asked], "linearizable"
        )
        number, time = answer.results[0].check().values[0]
        if asked:
            capabilities.record_result(answer.results[1])
        if number:
            break
        naming = versions.name_database(secrets.randbits(53) + 1)
        answer = yield from send_repeatable(session, [naming])
        answer.results[0].check()
    return number, time
