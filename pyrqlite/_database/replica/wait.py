"""What a read does if the replica is not fresh enough: it waits for one round of the follower."""

from __future__ import annotations

from copy import copy

from pyrqlite._database.replica.freshness import ReplicaFreshness
from pyrqlite._database.replica.stored import SERVER_QUERIES, StoredDatabase
from pyrqlite._database.session import CallOptions, Session
from pyrqlite._protocol.messages import Result
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.io import Flow, Sleep

# A read must not wait for a cluster without a leader, or for a large download.
WAIT_SECONDS = 1.0
_MOST_LOOKS = 50


def wait_for_replica(
    session: Session, replica: ReplicaFreshness, time: int = 0, *, waits: bool = True
) -> Flow[bool]:
    """Have the replica reach this time and all that the process knows. Return whether that took a round.

    While it has a problem, no read waits. Raises the error that only the user can mend.
    """
    replica.is_used, time = True, max(time, session.database.clock.latest)
    if not replica.needs_refresh(time) and replica.asked_at >= session.polled_after:
        return False
    awaited = replica.ask(time, session.polled_after) if waits and replica.problem is None else None
    session.start_poller(session)
    if awaited is not None:
        yield Sleep(WAIT_SECONDS, awaited)
        # On a busy machine the follower starts late. Only its first look tells whether the file can stand in.
        for _ in range(_MOST_LOOKS):
            if not (replica.has_looked or awaited.done()):
                yield Sleep(WAIT_SECONDS / 10, awaited)
        replica.give_up(awaited)
    if (error := replica.error) is not None:
        raise copy(error)  # several threads may raise it
    replica.warn()
    return awaited is not None


def schema_if_cut_off(session: Session) -> Flow[Schema | None]:
    """Return the schema of the replica's download, if the connection has the level none and no leader answers."""
    stored = yield from _stored_if_cut_off(session, session.options.level)
    return None if stored is None else stored.schema


def result_if_cut_off(session: Session, text: str, options: CallOptions) -> Flow[Result | None]:
    """Do the same for the result of a query about the server."""
    if not options.allows_local or text.lower() not in SERVER_QUERIES:
        return None
    stored = yield from _stored_if_cut_off(session, options.level)
    return None if stored is None else stored.result_of(text)


def _stored_if_cut_off(session: Session, level: str | None) -> Flow[StoredDatabase | None]:
    replica = session.database.local
    if not isinstance(replica, ReplicaFreshness) or (level or "").lower() != "none":
        return None
    yield from wait_for_replica(session, replica)
    return replica.stored if replica.is_cut_off else None
