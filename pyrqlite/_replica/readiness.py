"""Tell a program whether its replica answers. Reads fall back to the nodes silently, so it has to ask."""

from __future__ import annotations

from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from pyrqlite._database.state.session import Session, call_options
from pyrqlite._fork_safety import lock_owners
from pyrqlite._replica.freshness import IS_LATE, ReplicaFreshness, freshness_of
from pyrqlite._replica.poller import start_poller
from pyrqlite._replica.replica_reads import required_time, wait_for_replica
from pyrqlite._transport.sans_io import Flow, Sleep

if TYPE_CHECKING:
    from pyrqlite._connection_base import BaseConnection

_CHECK_SECONDS = 0.05


class BaseReplicaStatus:
    """What the blocking status and that of asyncio share."""

    def __init__(self, connection: BaseConnection[Any]) -> None:
        self._connection = connection

    def _in_use(self) -> ReplicaFreshness:
        """Count a question as a read. Else a program that asks before it reads would never get a file."""
        session = self._connection._session
        replica = freshness_of(session)
        replica.is_used = True
        start_poller(session)
        return replica

    @property
    def is_ready(self) -> bool:
        """Whether the file answers. At the level `none` it may do so despite a `problem`."""
        return _is_ready(self._connection._session, self._in_use())

    @property
    def age(self) -> float | None:
        """The seconds since the file was last known to be up to date; None until this process has seen that."""
        return _age(self._in_use())

    @property
    def problem(self) -> str | None:
        """A sentence that says why the file is not up to date; None if it is."""
        replica = self._in_use()
        problem = _problem(replica)
        return problem and f"the replica {replica.path} {problem}"


def _age(replica: ReplicaFreshness) -> float | None:
    return replica.age if replica.asked_at else None


def _problem(replica: ReplicaFreshness) -> str | None:
    return replica.problem or (None if replica.asked_at else IS_LATE)


def _is_ready(session: Session, replica: ReplicaFreshness) -> bool:
    if _problem(replica) is None:
        return True
    options = call_options(session.options)
    is_offline = replica.is_cut_off and options.allows_stale
    return is_offline and required_time(session, replica, options) is not None


def wait_until_ready(session: Session, timeout: float | None) -> Flow[bool]:
    """Wait for a poll, and for the download that it may show the need of. Return whether the file answers."""
    end = inf if timeout is None else monotonic() + timeout
    replica, options = freshness_of(session), call_options(session.options)
    replica.want_poll(monotonic(), options.replace(level=None, freshness=None))
    polled = replica.ask(session.database.clock.latest)
    while True:
        yield from wait_for_replica(session, replica, options, waits=False)
        if polled.done() and _is_ready(session, replica):
            return True
        if (left := end - monotonic()) <= 0:
            return False
        yield Sleep(min(left, _CHECK_SECONDS), None if polled.done() else polled)


def replica_ages() -> dict[str, float]:
    """Return the age in seconds of each replica that this process has open and has polled, by its path."""
    ages: dict[str, float] = {}
    for each in lock_owners():
        if isinstance(each, ReplicaFreshness) and each.asked_at and not each.closed.is_set():
            ages[each.path] = min(each.age, ages.get(each.path, inf))
    return ages
