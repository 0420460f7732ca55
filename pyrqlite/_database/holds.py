"""Holds: one transaction makes all other writers wait. A hold only saves conflicts, so to lose it is safe.

It is a row of the version table with the time of its end. That of a commit is over in a moment. That of a migration
is a *lease*: its process renews it, so it lasts until the transaction ends, or `LEASE_SECONDS` after the process.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database import versions
from pyrqlite._database.session import Session, lock_timeout, send_repeatable
from pyrqlite._protocol.errors import statement_error
from pyrqlite._transport.io import Flow, Sleep
from pyrqlite.errors import OperationalError

# Longer than an election, during which nobody can renew it.
LEASE_SECONDS = 10
# A slow statement of the migration delays all answers. If the process does not wait for them, each write of another
# client still follows a recent renewal in the log.
RENEWAL_SECONDS = 2.0
_PAUSE_SECONDS, _LONGEST_PAUSE_SECONDS = 0.02, 0.25
# A commit that holds up all writes for longer may be gone.
_COMMIT_SECONDS = 0.5
# Even with a `lock_timeout` of 0 a write waits for a commit.
_SHORTEST_WAIT_SECONDS = 2.0


def _time_in(session: Session, seconds: int) -> int:
    return session.database.clock.next() + seconds * 1_000_000


def begin_hold(session: Session, seconds: int) -> Flow[None]:
    """Make all other writers wait, but at most a second longer than this."""
    answer = yield from send_repeatable(session, [versions.hold(_time_in(session, seconds))])
    answer.results[0].check()


def renew_lease(session: Session) -> Flow[None]:
    """Extend the hold of a migration, unless it has ended."""
    renewal = versions.extend_hold(_time_in(session, LEASE_SECONDS))
    with suppress(OperationalError):  # the next renewal comes in time
        yield from with_deadline(send_repeatable(session, [renewal]), RENEWAL_SECONDS)


def wait_for_hold(session: Session, waited: Callable[[], float]) -> Flow[None]:
    """Pause a write until it is worth sending again.

    `waited` tells the seconds since its first attempt. A hold whose time is up is ended. Raises OperationalError,
    "database is locked", after `lock_timeout`.
    """
    seconds = waited()
    yield from _pause(session, seconds)
    if seconds <= _COMMIT_SECONDS:
        return
    # The write may be large, and every node would run it and roll it back.
    while (yield from _is_held(session)):
        yield from _pause(session, waited())


def _pause(session: Session, waited: float) -> Flow[None]:
    timeout = lock_timeout(session)
    if timeout is not None and waited > max(timeout, _SHORTEST_WAIT_SECONDS):
        error = statement_error("database is locked")  # programs compare the complete text
        error.add_note(
            f"A migration or a long commit made all writers wait for longer than lock_timeout, {timeout} s. "
            "Nothing was written. Write again after it has ended, or raise lock_timeout."
        )
        raise error
    yield Sleep(min(max(waited / 4, _PAUSE_SECONDS), _LONGEST_PAUSE_SECONDS))


def _is_held(session: Session) -> Flow[bool]:
    """End the hold if its time is up, and return whether there still is one."""
    # If the holder's clock was far ahead, its lease would outlast its process for as long.
    end = versions.end_old_hold(_time_in(session, 0), _time_in(session, 3 * LEASE_SECONDS))
    found = (yield from send_repeatable(session, [end, versions.extend_hold(0)])).results[-1]
    return found.error is None and found.rows_affected > 0
