"""Emulate `PRAGMA locking_mode = EXCLUSIVE`, with which a program keeps its second instance out.

A connection in this mode holds a named lock from its first write until it closes or leaves the mode.

| rule                                          | without it                                       |
|-----------------------------------------------|--------------------------------------------------|
| DDL that would change nothing takes no lock   | two readers that set the mode for speed collide  |
| each transaction checks that the lock is held | a process that was frozen writes beside the next |
| the holder of another lock does not wait      | it would stop the first instance while it waits  |
"""

from collections.abc import Sequence
from functools import partial

from pyrqlite._database.leases import Lock, release_locks
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.lock_tickets import named_lock
from pyrqlite._database.try_lock import try_name
from pyrqlite._database.writes.no_op_ddl import is_no_op
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql.pragmas.pragma_statements import pragma_kind
from pyrqlite._sql.pragmas.pragma_table import PragmaKind
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.sans_io import Flow

_NAME = "pyrqlite exclusive mode"
_WRITES = (StatementKind.WRITE, StatementKind.DDL, StatementKind.MAINTENANCE)


def hold_for(
    session: Session, statements: Sequence[Statement], *, may_wait: bool = True
) -> Flow[None]:
    """Call `hold_exclusive_lock` if one of these statements would change the database."""
    writes = list(filter(_is_write, statements))
    if writes and not (yield from is_no_op(session, writes, session.options.timeout)):
        yield from hold_exclusive_lock(session, may_wait=may_wait)


def _is_write(statement: Statement) -> bool:
    if statement.kind is StatementKind.PRAGMA:
        return pragma_kind(statement) is PragmaKind.WRITE
    return statement.kind in _WRITES


def hold_exclusive_lock(session: Session, *, may_wait: bool = True) -> Flow[None]:
    """Take the lock, unless it is still held. Raise "database is locked" if another client keeps it."""
    if session.is_read_only:
        return

    lock = Lock(session)
    held = session.state.exclusive_ticket
    if held is not None and held in session.database.locks and (yield from lock.are_held([held])):
        return
    drop_exclusive_lock(session)

    if may_wait:
        yield from lock.acquire(named_lock(_NAME))
    elif not (yield from try_name(session, lock, _NAME)):
        raise statement_error("database is locked")

    [ticket] = lock.tickets
    # A rollback removes the tickets that have the session's own callback.
    ticket.is_alive = partial(session.is_alive)
    session.state.exclusive_ticket = ticket


def unlock_in_normal_mode(session: Session) -> Flow[None]:
    """Release the lock if the connection has left the mode."""
    if session.state.exclusive_ticket is not None and not session.state.is_exclusive:
        drop_exclusive_lock(session)
        yield from release_locks(session)


def drop_exclusive_lock(session: Session) -> None:
    """Release the lock in this process. `release_locks` then deletes it from the server."""
    ticket = session.state.exclusive_ticket
    if ticket is not None:
        session.database.locks.remove(ticket)
        session.state.exclusive_ticket = None
