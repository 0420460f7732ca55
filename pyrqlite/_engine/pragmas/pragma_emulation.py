"""Accept a PRAGMA in the client, and return the result that SQLite would give.

All clients share the server's SQLite connection, so changing a setting there would affect other
applications. Instead, the driver stores the setting in the session.
"""

from collections.abc import Callable

from pyrqlite._database.reads.query import read_plain
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._database.system_tables.version_table import TIME
from pyrqlite._database.writes.exclusive_mode import hold_exclusive_lock, unlock_in_normal_mode
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.pragmas.deferred_foreign_keys import DEFER_FOREIGN_KEYS
from pyrqlite._engine.pragmas.foreign_keys_pragma import set_foreign_keys
from pyrqlite._engine.pragmas.integrity_checks import check_integrity
from pyrqlite._sql.pragmas.pragma_settings import boolean, canonical, integer
from pyrqlite._sql.pragmas.pragma_statements import (
    has_trait,
    is_for_main,
    pragma_argument,
    pragma_kind,
    pragma_name,
    pragma_row,
    stays_in_client,
)
from pyrqlite._sql.pragmas.pragma_table import PragmaKind, Trait, emulated_setting
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import InvalidStatementError


def accept_setting(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[bool]:
    """Handle a PRAGMA in the client if possible, and return whether it was handled.

    This covers emulated PRAGMAs, performance tuning, and values that the server already has.
    """
    name = pragma_name(statement)
    row = pragma_row(statement)
    argument = pragma_argument(statement)

    if row.setter and (Trait.PER_DATABASE not in row.traits or is_for_main(statement)):
        if argument is not None:
            row.setter(session.state, argument)
        if name == "locking_mode":
            yield from _follow_locking_mode(session, argument)
        return True

    if name == "foreign_keys":
        if argument is None:
            return session.state.has_chosen_foreign_keys
        set_foreign_keys(session, is_on=boolean(argument))
        return True

    if name == DEFER_FOREIGN_KEYS:
        if not session.may_send_writes:
            return True  # there are no writes to check
        # The server's read connections may report a value set by another transaction.
        transaction = session.transaction
        has_writes = transaction and (transaction.log.writes or transaction.undone_deferral)
        return argument is None and not has_writes

    if name == "encoding" and argument is not None:
        current = yield from _read_setting(session, statement, options)
        return [str(cell).lower() for (cell,) in current.rows] == [canonical(argument)]

    return name in _ANSWERS or stays_in_client(statement)


def _follow_locking_mode(session: EngineSession, mode: str | None) -> Flow[None]:
    if mode == "normal":
        yield from unlock_in_normal_mode(session)

    # SQLite keeps the lock that the open transaction already has.
    transaction = session.transaction
    if mode == "exclusive" and transaction is not None and transaction.is_writer:
        yield from hold_exclusive_lock(session, may_wait=not transaction.lock.is_taken)


def emulate_setting(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[CursorResult]:
    """Return the result that SQLite would produce for a PRAGMA handled by `accept_setting`."""
    name = pragma_name(statement)
    if answer := _ANSWERS.get(name):
        return (yield from answer(session, statement, options))

    echoes = has_trait(statement, Trait.ECHOES)
    if echoes or pragma_kind(statement) is PragmaKind.READ:
        if setting := emulated_setting(session, name):
            return CursorResult([(setting.column, "")], [(setting.value,)])
    if echoes:
        return (yield from _read_setting(session, statement, options))

    if name == "max_page_count" and (pages := integer(pragma_argument(statement) or "", 0)) > 0:
        return CursorResult([("max_page_count", "")], [(pages,)])
    if name == "wal_checkpoint":
        # rqlite manages checkpoints itself. Return SQLite's result for a database without a WAL.
        return CursorResult([("busy", ""), ("log", ""), ("checkpointed", "")], [(0, -1, -1)])
    return CursorResult()


def _function_list(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[CursorResult]:
    listed = yield from _read_setting(session, statement, options)
    own_rows = session.client.function_rows() if session.client else []
    return CursorResult(listed.columns, [*listed.rows, *own_rows])


def _data_version(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[CursorResult]:
    """Return a number that changes with every write through this driver.

    Each of the server's connections has its own counter, so its value can repeat after a write. The
    version clock does not repeat. The counter is still included, for the writes of other drivers.
    """
    combined = parse(
        f"SELECT ifnull(({TIME}), 0) * 1024 + data_version % 1024 AS data_version"
        " FROM pragma_data_version"
    )
    try:
        return (yield from read_plain(session, combined.bind(()), options))
    except InvalidStatementError:  # there is no clock before the first write
        return (yield from _read_setting(session, statement, options))


def _read_setting(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[CursorResult]:
    current = parse(f"PRAGMA {pragma_name(statement)}")
    return (yield from read_plain(session, current.bind(()), options))


# The PRAGMAs whose results are put together from other requests.
_ANSWERS: dict[str, Callable[[EngineSession, Statement, CallOptions], Flow[CursorResult]]] = {
    "data_version": _data_version,
    "function_list": _function_list,
    "integrity_check": check_integrity,
    "quick_check": check_integrity,
}
