"""Emulate `PRAGMA foreign_keys` for one connection."""

from pyrqlite._engine.engine_session import EngineSession
from pyrqlite.errors import NotSupportedError


def set_foreign_keys(session: EngineSession, *, is_on: bool) -> None:
    """Emulate an assignment to `PRAGMA foreign_keys`."""
    state = session.state
    transaction = session.transaction
    if not is_on:
        state.warns_of_foreign_keys = False
        state.expects_hook = False
        state.has_foreign_keys_pragma = False

    if session.compatibility.always_in_transaction and session.mode.is_always_open:
        in_transaction = True
    elif transaction is None:
        in_transaction = False
    else:
        in_transaction = transaction.is_explicit or bool(transaction.log.writes)

    if in_transaction and session.compatibility.foreign_keys_start_off:
        return

    if transaction is None or not in_transaction:
        was_off_by_choice = state.foreign_keys is False and not state.has_paused_foreign_keys
        _choose_foreign_keys(session, is_on=is_on)
        state.has_leading_off = session.mode.is_always_open and not (is_on or was_off_by_choice)
        if session.revision is not None:
            session.revision.keeps_children = not is_on
        return

    begins_pause = False
    if not is_on:
        begins_pause = pause_foreign_keys(session)
    elif state.has_leading_off and not transaction.is_explicit:
        # The OFF belongs to this transaction, so a retry will repeat it.
        state.has_paused_foreign_keys = True
        begins_pause = True

    state.has_leading_off = False
    log = transaction.log
    log.foreign_keys.record_pragma(
        is_on=is_on, begins_pause=begins_pause, savepoints=len(log.savepoints)
    )

    # On a file, a revision's transaction would begin only at its first DML statement.
    if session.keeps_children and all(write.plan.is_ddl for write in log.writes):
        state.has_foreign_keys_pragma = is_on


def _choose_foreign_keys(session: EngineSession, *, is_on: bool) -> None:
    if is_on:
        session.database.plan_foreign_keys()
    session.state.choose_foreign_keys(is_on)

    transaction = session.transaction
    if transaction is not None and not transaction.log.writes:
        transaction.forget_foreign_keys()


def pause_foreign_keys(session: EngineSession) -> bool:
    """Handle `PRAGMA foreign_keys = OFF` in a transaction, and return whether it had an effect.

    SQLite ignores it. The driver honors it if the connection has never set the PRAGMA, because the
    application may be relying on SQLite's default, which is OFF.

    | rule                                        | without it                                     |
    |---------------------------------------------|------------------------------------------------|
    | ON ends the pause after its transaction     | the connection would go on to store orphans    |
    | rolling back the OFF ends the pause         | the same, after a failure between OFF and ON   |
    | a commit without ON continues the pause     | a migration's next transaction could cascade   |
    | a conflict cancels the ON of an earlier OFF | the retry could cascade                        |
    | the ON does not count as a setting          | the next migration's OFF would be ignored      |
    | DROP TABLE keeps child rows afterwards      | a rebuild without the PRAGMA would delete them |
    | with `isolation_level`, they stay off       | REPLACE would cascade, unlike in `sqlite3`     |
    """
    state = session.state
    if state.foreign_keys is not None:
        return False

    state.choose_foreign_keys(False)
    state.has_paused_foreign_keys = not session.mode.writer_mode.assumes_foreign_keys_off
    return True


def configure_foreign_keys(session: EngineSession, is_on: bool) -> None:
    """Enable or disable foreign key enforcement.

    Unlike the PRAGMA, this also works inside a transaction. After its first write, a change raises
    NotSupportedError.
    """
    if is_on != session.state.foreign_keys:
        log = None if session.transaction is None else session.transaction.log
        if log is not None and (log.writes or log.foreign_keys.is_off):
            raise NotSupportedError(
                "cannot enable or disable foreign keys after a transaction has written: commit or "
                "roll back first"
            )

    _choose_foreign_keys(session, is_on=is_on)
