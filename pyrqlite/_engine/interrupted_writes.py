"""What a cancelled task or a Ctrl-C leaves: writes that were sent, and whose outcome is not known."""

from __future__ import annotations

from typing import TypeVar

from pyrqlite._database.send_write import IdempotentWrite
from pyrqlite._database.session import pending_writes
from pyrqlite._engine.session import EngineSession
from pyrqlite._transport.io import Flow
from pyrqlite.errors import OutcomeUnknownError

T = TypeVar("T")


def resolve_interrupted_writes(session: EngineSession, flow: Flow[T]) -> Flow[T]:
    """Find out whether interrupted writes were applied, then run `flow`.

    Raises OutcomeUnknownError instead of running `flow` if one was applied, or if that cannot be found out. It is
    raised once: the next call runs. A write with an idempotency key that was not applied never will be.
    """
    writes = session.interrupted_writes
    pending_writes.set(tuple(writes))
    session.interrupted_writes = []
    applied = 0
    for key, timeout in writes:
        if key is None:
            raise OutcomeUnknownError(
                "a write was interrupted before its answer came: it may have been applied, or may still be. "
                "This statement was not run: look whether the write took effect before you repeat it."
            )
        if key.is_applied is None:
            write = IdempotentWrite(session, timeout, is_lost=True)
            key.is_applied = (yield from write.invalidate(key)) is not None
        applied += key.is_applied
    if not applied:
        return (yield from flow)
    session.database.record_write(None)
    several = f"{len(writes)} writes were interrupted before their answers came, and {applied} of them were"
    one = "a write was interrupted before its answer came, and was"
    error = OutcomeUnknownError(
        f"{one if len(writes) == 1 else several} applied: do not repeat what was. This statement was not run."
    )
    error.applied = True
    raise error
