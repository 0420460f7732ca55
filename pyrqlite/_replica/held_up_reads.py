"""Notice that the leader holds up linearizable reads, and end that if no write is the cause."""

from time import perf_counter

from pyrqlite._cluster.leader_probe import LEADER_READ, PROBE_SECONDS
from pyrqlite._cluster.silent_nodes import background_probe
from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.state.session import Session
from pyrqlite._transport.sans_io import Flow, Request, RequestKind, SendAll

_STRONG_READ = Request(
    "POST", LEADER_READ.path, LEADER_READ.body, RequestKind.READ, PROBE_SECONDS, {"level": "strong"}
)


def is_leader_busy(session: Session) -> Flow[bool]:
    """Return whether the leader is applying a long write."""
    sent_at = perf_counter()
    yield from send_query(session, ["SELECT 1"], "linearizable", fallback_level="weak")
    return session.database.held_up_at > sent_at


def add_raft_entry(session: Session) -> Flow[None]:
    """Send a strong read without waiting for it.

    After a membership change, the leader holds up every linearizable read until the next entry.
    """
    node = session.cluster.nodes.in_use
    if node is not None:
        probe = background_probe(session.cluster, node, _STRONG_READ, lambda _: None)
        yield SendAll([probe], 0.0, bool)
