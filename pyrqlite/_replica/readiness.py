"""Report the replica's status, since reads fall back to the cluster without raising an error."""

from __future__ import annotations

from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from pyrqlite._database.state.call_options import call_options
from pyrqlite._database.state.session import Session
from pyrqlite._replica.freshness import IS_LATE, ReplicaFreshness, freshness_of
from pyrqlite._replica.poller import start_poller
from pyrqlite._replica.replica_reads import required_time, wait_for_replica
from pyrqlite._runtime.fork_safety import lock_owners
from pyrqlite._transport.sans_io import Flow, Sleep

if TYPE_CHECKING:
    from pyrqlite._base.connection_base import BaseConnection

_CHECK_SECONDS = 0.05


class BaseReplicaStatus:
    """The base class of the sync and asyncio replica status objects."""

    def __init__(self, connection: BaseConnection[Any]) -> None:
        self._connection = connection

    def _in_use(self) -> ReplicaFreshness:
        """Mark the replica as in use, start its poller, and return its freshness state.

        This lets a status check trigger the first download, even if no query has run yet.
        """
        session = self._connection._session
        replica = freshness_of(session)
        replica.is_used = True
        start_poller(session)
        return replica

    @property
    def is_ready(self) -> bool:
        """Whether the replica can serve reads.

        At consistency level `none`, this can be true even when `problem` is set.
        """
        return _is_ready(self._connection._session, self._in_use())

    @property
    def age(self) -> float | None:
        """Seconds since the replica was last known to be up to date.

        None until this process has seen the replica synchronize for the first time.
        """
        replica = self._in_use()
        return replica.age if replica.asked_at else None

    @property
    def problem(self) -> str | None:
        """A message explaining why the replica is not up to date, or None if it is up to date."""
        replica = self._in_use()
        problem = _problem(replica)
        if problem is None:
            return None
        return f"the replica {replica.path} {problem}"


def _problem(replica: ReplicaFreshness) -> str | None:
    if problem := replica.problem:
        return problem
    return None if replica.asked_at else IS_LATE


def _is_ready(session: Session, replica: ReplicaFreshness) -> bool:
    if _problem(replica) is None:
        return True

    options = call_options(session.options)
    is_offline = replica.is_cut_off and options.allows_stale
    return is_offline and required_time(session, replica, options) is not None


def wait_until_ready(session: Session, timeout: float | None) -> Flow[bool]:
    """Wait for a poll and any download it triggers. Return whether the replica is ready."""
    deadline = inf if timeout is None else monotonic() + timeout
    replica = freshness_of(session)
    options = call_options(session.options)

    replica.want_poll(monotonic(), options.replace(level=None, freshness=None))
    polled = replica.ask(session.database.clock.latest)

    while True:
        yield from wait_for_replica(session, replica, options, waits=False)
        if polled.done() and _is_ready(session, replica):
            return True

        remaining = deadline - monotonic()
        if remaining <= 0:
            return False

        wakeup = None if polled.done() else polled
        yield Sleep(min(remaining, _CHECK_SECONDS), wakeup)


def replica_ages() -> dict[str, float]:
    """Return the age in seconds of each open, synchronized replica, keyed by path."""
    ages: dict[str, float] = {}
    for owner in lock_owners():
        if isinstance(owner, ReplicaFreshness) and owner.asked_at and not owner.closed.is_set():
            ages[owner.path] = min(owner.age, ages.get(owner.path, inf))
    return ages
