"""Detect a node whose backup may lack writes, because it has not replayed its Raft log.

A node that restarts returns to its last snapshot. It applies the rest of its log only after a leader
has told it which entries are committed, but it serves backups at once.

The result is only a warning, because a backup of one node is often the last way to save its data.
"""

from datetime import datetime
from typing import Any

from pyrqlite._database.state.session import Session
from pyrqlite._transport.sans_io import Flow
from pyrqlite.admin._node_operations import NodeChoice, ready, status
from pyrqlite.errors import DatabaseError, UnreachableError

# /status does not respond while the node applies a write, and the backup must not wait for that.
_PROBE_SECONDS = 3.0
_IF_RESTARTED = "If it has restarted, it may not have replayed its Raft log"


def replay_problem(session: Session, at: NodeChoice, timeout: float | None) -> Flow[str | None]:
    """Return why the node may not have replayed its log, or None if nothing suggests that."""
    if timeout is None or timeout > _PROBE_SECONDS:
        timeout = _PROBE_SECONDS

    try:
        document = yield from status(session, at, None, timeout)
        return _status_problem(document)
    except UnreachableError:
        return f"the node did not report its status, and may be busy with a write. {_IF_RESTARTED}"
    except DatabaseError, KeyError, TypeError, ValueError:
        # The user lacks the `status` permission, a proxy hides the endpoint, or the status has
        # other fields, which rqlite does not guarantee.
        return (yield from _readiness_problem(session, at, timeout))


def _status_problem(document: Any) -> str | None:
    store = document["store"]
    raft = store["raft"]
    has_backlog = raft["fsm_pending"] > 0

    # The commit index is not stored on disk. A node that only loses its leader keeps it.
    if raft["commit_index"] == 0:
        return "the node has had no leader since it started, so it has not replayed its Raft log"

    # A healthy node under load also has a backlog, but not of entries from before its start.
    if has_backlog:
        started = datetime.fromisoformat(document["node"]["start_time"])
        last_entry_time = datetime.fromisoformat(store["leader_appended_at_time"])
        if last_entry_time < started:
            return "the node has not yet replayed all of its Raft log"
    return None


def _readiness_problem(session: Session, at: NodeChoice, timeout: float) -> Flow[str | None]:
    try:
        readiness = yield from ready(session, at, sync=False, wait=timeout / 2, timeout=timeout)
    except DatabaseError:
        return None

    if readiness:
        return None
    return f"the node has no leader, or is not ready. {_IF_RESTARTED}"
