"""Run VACUUM, and change the mode of `PRAGMA auto_vacuum`.

As in SQLite, the database's state decides when a new mode takes effect:

| the database             | takes a new mode                  |
|--------------------------|-----------------------------------|
| has no tables yet        | at once, through a VACUUM         |
| is FULL or INCREMENTAL   | at once, unless that mode is NONE |
| otherwise                | at this connection's next VACUUM  |
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.leases import Lock
from pyrqlite._database.reads.query import read_plain
from pyrqlite._database.state.session import CallOptions, Session
from pyrqlite._database.system_tables import version_table
from pyrqlite._database.writes.autocommit import check_all
from pyrqlite._plan.conflicts.read_write_sets import UNKNOWN
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._sql.statement import parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import AccessDeniedError

_MODE_AND_USE = f"""
SELECT auto_vacuum, EXISTS (
    SELECT 1 FROM sqlite_schema WHERE name NOT GLOB '{INTERNAL_PREFIX}*' AND name NOT GLOB 'sqlite_*'
) FROM pragma_auto_vacuum"""


def vacuum(session: Session, text: str) -> Flow[None]:
    """Run a VACUUM statement."""
    if session.state.auto_vacuum is None:
        return _run_alone(session, [text])
    return _run_alone(session, [f"PRAGMA auto_vacuum = {session.state.auto_vacuum}", text])


def apply_auto_vacuum(session: Session, options: CallOptions) -> Flow[None]:
    """Give the database the connection's mode, if that takes effect at once."""
    mode = session.state.auto_vacuum
    if not mode:
        return

    cursor_result = yield from read_plain(session, parse(_MODE_AND_USE).bind(()), options)
    [(current, has_tables)] = cursor_result.rows
    with suppress(AccessDeniedError):  # a program's readers run the same setup as its writers
        if current == 0 and not has_tables:
            yield from vacuum(session, "VACUUM")
        elif current not in (0, mode):
            yield from _run_alone(session, [f"PRAGMA auto_vacuum = {mode}"])


def _run_alone(session: Session, statements: Sequence[str]) -> Flow[None]:
    """Send statements once the database lock is available, because VACUUM may renumber rowids.

    The usual lock check would not stop it, since VACUUM cannot run inside a transaction.
    """
    lock = Lock(session)
    return lock.release_after(_send_when_granted(session, lock, statements))


def _send_when_granted(session: Session, lock: Lock, statements: Sequence[str]) -> Flow[None]:
    yield from lock.wait_for_grant()

    watermark, version_bump = version_table.watermark_and_record(
        session.database.clock, UNKNOWN.write_set
    )
    batch_result = yield from send_repeatable(
        session, [*statements, watermark, version_bump], version_bump=version_bump
    )

    session.database.record_write(None)
    check_all(batch_result.results)
