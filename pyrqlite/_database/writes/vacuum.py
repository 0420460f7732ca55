"""Run VACUUM."""

from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.leases import Lock
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables import version_table
from pyrqlite._database.writes.autocommit import check_all
from pyrqlite._plan.conflicts.read_write_sets import UNKNOWN
from pyrqlite._transport.sans_io import Flow


def vacuum(session: Session, text: str) -> Flow[None]:
    """Send a VACUUM once the database lock is available, because it may renumber rowids.

    The usual lock check would not stop it, since VACUUM cannot run inside a transaction.
    """
    lock = Lock(session)
    return lock.release_after(_send_when_granted(session, lock, text))


def _send_when_granted(session: Session, lock: Lock, text: str) -> Flow[None]:
    yield from lock.wait_for_grant()

    watermark, version_bump = version_table.watermark_and_record(
        session.database.clock, UNKNOWN.write_set
    )
    batch_result = yield from send_repeatable(
        session, [text, watermark, version_bump], version_bump=version_bump
    )

    session.database.record_write(None)
    check_all(batch_result.results)
